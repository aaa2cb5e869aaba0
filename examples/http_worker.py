#!/usr/bin/env python3
"""A queue worker over HTTP. Standard library only.

It runs a command for each message, with the value on standard input, and extends the lease meanwhile. Exit code 0
acknowledges the message, and any other retries it. The command is killed if the lease is lost, and finds the
delivery's fencing number in LOCKGATE_FENCING.

    lockgate queue create jobs
    examples/http_worker.py http://127.0.0.1:7480/v1/tenants/default/namespaces/default/topics/jobs/groups/default cat

LOCKGATE_API_KEY holds an API key or a token, if the broker requires one. See docs/clients/http-api.md.
"""

import base64
import http.client
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
import uuid
from typing import Any

WAIT_MS, TIMEOUT_SECONDS = 20_000, 45
RETRY_SECONDS, RETRY_DELAY_SECONDS = 300, 1
TRANSIENT_STATUSES = {408, 429, 502, 503, 504, 507}


class RequestError(Exception):
    """A request was rejected, or did not succeed in time."""


def post(url: str, seconds: float = RETRY_SECONDS, **body: object) -> Any:
    """Sends a request, and repeats it after transient errors. That is safe for lease, extend and settle."""
    headers = {"Content-Type": "application/json"}
    if key := os.environ.get("LOCKGATE_API_KEY"):
        headers["Authorization"] = f"Bearer {key}"
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    deadline, problem = time.monotonic() + seconds, "timed out"
    while (left := deadline - time.monotonic()) > 0:
        try:
            with urllib.request.urlopen(request, timeout=min(left, TIMEOUT_SECONDS)) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            problem = error.read().decode(errors="replace")
            if error.code not in TRANSIENT_STATUSES:
                break
        except (OSError, http.client.HTTPException) as error:
            problem = str(error)
        time.sleep(RETRY_DELAY_SECONDS)
    raise RequestError(f"{url}: {problem}")


def handle(group: str, message: dict[str, Any], command: list[str]) -> int:
    """Runs the command, and returns its exit status."""
    binary = message.get("value_base64")
    env = {**os.environ, "LOCKGATE_FENCING": str(message["fencing"] or "")}
    with tempfile.TemporaryFile() as value:
        value.write(base64.b64decode(binary) if binary else (message["value"] or "").encode())
        value.seek(0)
        process = subprocess.Popen(command, stdin=value, env=env, start_new_session=True)
    interval = message["lease_ms"] / 1000 / 3
    try:
        while True:
            try:
                return process.wait(interval)
            except subprocess.TimeoutExpired:
                if post(f"{group}/extend", 2 * interval, receipts=[message["receipt"]])["stale"]:
                    break
    except RequestError as error:
        print(f"warning: {error}", file=sys.stderr)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
    return process.wait()


def work(group: str, command: list[str]) -> None:
    # An exclusive group tells its workers apart by name.
    name = str(uuid.uuid4())
    while True:
        for message in post(f"{group}/lease", wait_ms=WAIT_MS, worker=name)["items"]:
            status = handle(group, message, command)
            action, error = ("retry", f"exit status {status}") if status else ("ack", None)
            if post(f"{group}/settle", receipts=[message["receipt"]], action=action, error=error)["stale"]:
                print("warning: the lease had ended; the message may be delivered again", file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(f"usage: {sys.argv[0]} GROUP_URL COMMAND...")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        work(sys.argv[1], sys.argv[2:])
    except RequestError as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit(130)
