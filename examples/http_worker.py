#!/usr/bin/env python3
"""A queue worker over HTTP. Standard library only.

It runs a command for each message, with the value on standard input, and extends the lease meanwhile. Exit code 0
acknowledges the message, and any other retries it.

    lockgate queue create jobs
    examples/http_worker.py http://127.0.0.1:7480/v1/tenants/default/namespaces/default/topics/jobs/groups/default cat

LOCKGATE_API_KEY holds an API key or a token, if the broker requires one. See docs/clients/http-api.md.
"""

import base64
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from typing import Any

WAIT_MS, TIMEOUT_SECONDS = 20_000, 45
MAX_ATTEMPTS, RETRY_DELAY_SECONDS = 30, 1
TRANSIENT_STATUSES = {408, 429, 502, 503, 504, 507}


def post(url: str, **body: object) -> Any:
    """Sends a request, and repeats it after transient errors. That is safe for lease, extend and settle."""
    headers = {"Content-Type": "application/json"}
    if key := os.environ.get("LOCKGATE_API_KEY"):
        headers["Authorization"] = f"Bearer {key}"
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    for _ in range(MAX_ATTEMPTS):
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            problem = error.read().decode(errors="replace")
            if error.code not in TRANSIENT_STATUSES:
                break
        except (OSError, http.client.HTTPException) as error:
            problem = str(error)
        time.sleep(RETRY_DELAY_SECONDS)
    sys.exit(f"{url}: {problem}")


def handle(group: str, message: dict[str, Any], command: list[str]) -> bool:
    """Runs the command, and returns whether it succeeded."""
    binary = message.get("value_base64")
    with tempfile.TemporaryFile() as value:
        value.write(base64.b64decode(binary) if binary else (message["value"] or "").encode())
        value.seek(0)
        process = subprocess.Popen(command, stdin=value)
    while True:
        try:
            return process.wait(message["lease_ms"] / 1000 / 3) == 0
        except subprocess.TimeoutExpired:
            post(f"{group}/extend", receipts=[message["receipt"]])


def work(group: str, command: list[str]) -> None:
    while True:
        for message in post(f"{group}/lease", wait_ms=WAIT_MS)["items"]:
            action = "ack" if handle(group, message, command) else "retry"
            if post(f"{group}/settle", receipts=[message["receipt"]], action=action)["stale"]:
                print("warning: the lease had ended; the message may be delivered again", file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(f"usage: {sys.argv[0]} GROUP_URL COMMAND...")
    try:
        work(sys.argv[1], sys.argv[2:])
    except KeyboardInterrupt:
        sys.exit(130)
