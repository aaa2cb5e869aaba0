"""Client programs that check their own results."""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from support.waiting import PATIENCE, unique

ROOT = Path(__file__).parents[1]
TOURS = {"pika": [sys.executable, ROOT / "clients/tour.py"], "amqplib": ["node", ROOT / "clients/tour.js"]}


def run(command, endpoint, *arguments, timeout=PATIENCE):
    """Passes the URL and a prefix for names."""
    command = [*command, endpoint.url, unique("tour"), *arguments]
    with tempfile.TemporaryFile("w+") as log:
        # A session of its own, so that a timeout ends the program's children too.
        process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(timeout)
        finally:
            if (code := process.poll()) is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        log.seek(0)
        assert code == 0, f"{'timed out' if code is None else f'exit code {code}'}\n{log.read()[-8000:]}"
