"""Bounded waits, and the commands of the manual."""

import re
import time
from collections.abc import Callable
from pathlib import Path

from timeouts import bound

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_SECONDS = bound(120)
# A command prefix that stops the command if the tests are killed.
ENDS_WITH_PARENT = ("setpriv", "--pdeathsig", "TERM")


def until(condition: Callable[[], object], description: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT_SECONDS} s for {description}"
        time.sleep(0.25)


def manual(heading: str) -> str:
    """The first shell example below a heading of the manual's Docker page."""
    page = (ROOT / "docs/operations/docker.md").read_text()
    example = re.search(rf"^#+ {heading}\n.*?^```sh\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    assert example, f"the manual has no example below {heading!r}"
    return example[1]
