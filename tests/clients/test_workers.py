"""The handler loops. Each worker runs 2 handlers with a prefetch of 4, and does what a message's value says."""

import signal
import sys

import pytest
from timeouts import bound

from processes import PROGRAMS
from support.waiting import PATIENCE

WORKERS = {
    "blocking": [sys.executable, PROGRAMS / "worker.py", "blocking"],
    "asyncio": [sys.executable, PROGRAMS / "worker.py", "asyncio"],
    "node": ["node", PROGRAMS / "worker.mjs"],
}


@pytest.fixture(params=WORKERS)
def work(request, single, client, start):
    def work(queue, *values, grace=600):
        for value in values:
            client.publish(queue, value)
        return start(single, *WORKERS[request.param], queue, str(grace))

    return work


def test_returning_acknowledges_and_raising_retries_with_the_error(client, create, work):
    queue = create("queue", dead_letter=(failed := create("stream")), max_attempts=2, retry_backoff_ms=1)
    worker = work(queue, "return", "raise kaputt", "fail")
    with client.read(failed) as reader:
        letters = [reader.receive(PATIENCE) for _ in range(2)]
    errors = {letter.text(): letter.headers["lockgate-dead-error"].removeprefix(b"Value") for letter in letters}
    assert errors == {"raise kaputt": b"Error: kaputt", "fail": b"hopeless"}
    worker.until(lambda: client.queue_stats(queue).acked == 1)
    assert sorted(worker.lines("started")) == ["0", "1", "1", "2"]

    client.delete_topic(queue)
    worker.finish(1)
    assert "NotFoundError" in worker.log.read_text()


def test_a_blocked_runtime_keeps_its_lease(client, create, work):
    queue = create("queue", lease_ms=round(bound(4000)), max_attempts=1)
    work(queue, f"block {bound(5):.0f}").until(lambda: client.queue_stats(queue).acked == 1)


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_finishes_the_running_handlers_and_starts_no_more(client, create, work, tmp_path, stop):
    worker = work(queue := create("queue", lease_ms="10m"), *["await go"] * 6)
    worker.until(lambda: len(worker.lines("started")) == 2 and client.queue_stats(queue).leased == 4)
    worker.process.send_signal(stop)
    worker.until(lambda: client.queue_stats(queue).ready == 4)
    (tmp_path / "go").touch()
    worker.finish()
    assert (len(worker.lines("started")), client.queue_stats(queue).acked) == (2, 2)


def test_the_end_of_the_grace_requeues_without_a_failure(client, create, work):
    worker = work(queue := create("queue"), "await never", grace=0.1)
    worker.expect("started")
    worker.process.terminate()
    worker.finish()
    with client.worker(queue) as successor:
        assert successor.receive(PATIENCE).attempt == 1
