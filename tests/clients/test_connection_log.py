"""Lost and regained connections in each language's logging."""

import sys
import threading

import lockgate
import pytest

from processes import PROGRAMS
from support import brokers
from support.waiting import PATIENCE

IDLE = {style: [sys.executable, PROGRAMS / "idle.py", style] for style in ("blocking", "asyncio", "forked")}
IDLE["node"] = ["node", "--expose-gc", PROGRAMS / "idle.mjs"]
EVENTS = ["LOCKGATE_DISCONNECTED", "LOCKGATE_RECONNECTED"]


def test_an_outage_is_logged_once_and_the_process_still_ends(start, tmp_path):
    with brokers.single(tmp_path) as cluster:
        programs = [start(cluster, *command) for command in IDLE.values()]
        for program in programs:
            program.request("call")
        cluster.nodes[1].kill()
        for program in programs:
            program.send("call")
            program.expect(EVENTS[0])
        cluster.nodes[1].start()
        for program in programs:
            program.expect(EVENTS[1])
            program.send("end")
            program.finish()
            assert [line.split()[0] for line in program.lines("") if line != "call"] == EVENTS, program


@pytest.mark.parametrize("style", ["blocking", "node"])
def test_a_dropped_client_disconnects_silently(single, start, style):
    program = start(single, *IDLE[style])
    program.request("call")
    assert program.connections()
    program.request("drop")
    program.until(lambda: not program.connections())
    assert program.lines("") == ["call", "drop"]


def test_the_logging_thread_ends_with_its_client(single):
    before = set(threading.enumerate())
    closed, dropped, unused = (lockgate.Client(single.address) for _ in range(3))
    threads = set(threading.enumerate()) - before
    closed.connect()
    dropped.connect()
    closed.close()
    del dropped, unused
    for thread in threads:
        thread.join(PATIENCE)
    assert [thread.is_alive() for thread in threads] == [False] * 3
