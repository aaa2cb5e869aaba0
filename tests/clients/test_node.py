"""The Node.js API."""

from processes import PROGRAMS
from support.waiting import PATIENCE


def test_the_api(single, start):
    start(single, "node", "--test-reporter=spec", PROGRAMS / "api.test.mjs").finish(patience=3 * PATIENCE)
