"""Workers written for 0.2.0 send no `worker` name, also to an exclusive group."""

import pytest

from support.api import LONG_POLL_MS, failure, receipts, values


@pytest.fixture
def queue(api):
    queue = api.create_queue(exclusive="true", lease_ms="1h")
    api.publish(queue, "first", "second")
    return queue


def test_an_unnamed_worker_drains_an_exclusive_queue_in_order(api, queue):
    for expected in ["first", "second"]:
        leased = api.lease(queue, wait_ms=LONG_POLL_MS)
        assert (values(leased), api.settle(queue, leased)) == ([expected], [])


@pytest.mark.parametrize(("active", "standby"), [({}, {}), ({}, {"worker": "b"}), ({"worker": "a"}, {})])
def test_a_standby_gets_nothing_while_another_worker_holds_a_lease(api, queue, active, standby):
    held = api.lease(queue, wait_ms=LONG_POLL_MS, **active)
    assert values(held) == ["first"]
    assert api.lease(queue, wait_ms=100, **standby) == []
    assert api.settle(queue, held) == []
    assert values(api.lease(queue, wait_ms=LONG_POLL_MS, **standby)) == ["second"]


def test_a_standby_takes_over_when_an_unnamed_workers_lease_expires(api, queue):
    held = api.lease(queue, wait_ms=LONG_POLL_MS, max_messages=2)
    assert values(held) == ["first", "second"]
    api.post(f"{queue}/groups/default/extend", receipts=receipts(held), lease_ms=1)
    (message,) = api.lease(queue, wait_ms=LONG_POLL_MS)
    assert message["redelivered"]
    assert api.settle(queue, held) == receipts(held)


def test_an_empty_worker_name_is_rejected(api, queue):
    assert failure(api.send("POST", f"{queue}/groups/default/lease", {"worker": ""})) == (400, "invalid_request")
