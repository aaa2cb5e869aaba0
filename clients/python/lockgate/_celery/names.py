"""Maps queue names, which can be any text, to topic names. Changing the mapping would strand stored tasks."""

import hashlib
import re

MAX_PARTS = 3
MAX_PART_LENGTH = 249
DIGEST_LENGTH = 16
SYSTEM_PREFIX = "__"
RESERVED = {"__groups", "__consumer_offsets", "__transaction_state"}
_ILLEGAL = re.compile(r"[^a-zA-Z0-9._-]")


def _is_valid_part(part: str) -> bool:
    return 0 < len(part) <= MAX_PART_LENGTH and part not in (".", "..") and not _ILLEGAL.search(part)


def _is_valid(topic: str) -> bool:
    parts = topic.split("/")
    is_reserved = parts[-1] in RESERVED or any(part.startswith(SYSTEM_PREFIX) for part in parts[:-1])
    return len(parts) <= MAX_PARTS and all(map(_is_valid_part, parts)) and not is_reserved


def topic_name(virtual_host: str | None, queue: str) -> str:
    """A valid name is kept. Any other gets a digest, so that `a:b`, `a@b` and `a_b` remain separate queues."""
    namespace = (virtual_host or "").strip("/")
    prefix = f"{namespace}/" if namespace else ""
    if _is_valid(prefix + queue):
        return prefix + queue
    readable = _ILLEGAL.sub("_", queue)[: MAX_PART_LENGTH - DIGEST_LENGTH - 1]
    return f"{prefix}{readable}-{hashlib.sha256(queue.encode()).hexdigest()[:DIGEST_LENGTH]}"
