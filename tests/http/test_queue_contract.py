"""The contract of queues. Each test expects the same outcomes, flags and error kinds over both protocols."""

import time

import pytest

from support.api import failure, topic_name
from support.broker import Broker
from support.native import RefusedError
from support.waiting import until
from support.workers import HttpWorker, NativeWorker

DAY_MS = 86_400_000
INVALID, BAD_BATCH = (400, "invalid_request"), (400, "bad_batch")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """No worker's grace ends during a test."""
    with Broker(tmp_path_factory.mktemp("contract"), sessions_reconnect_grace="60s") as one:
        yield one


@pytest.fixture(scope="module")
def impatient_broker(tmp_path_factory):
    with Broker(tmp_path_factory.mktemp("impatient"), sessions_reconnect_grace="100ms") as one:
        yield one


@pytest.fixture(params=[NativeWorker, HttpWorker], ids=["native", "http"])
def protocol(request):
    return request.param


@pytest.fixture
def create(broker, protocol):
    """Creates a queue with a dead-letter topic, and returns it with a worker."""

    def create(broker=broker, **settings):
        common = {"dead_letter": topic_name(broker.admin.create_queue()), "retry_backoff_ms": "0", "lease_ms": "1h"}
        queue = broker.admin.create_queue(**common | settings)
        return queue, protocol(broker, queue)

    return create


def take(worker):
    return until(worker.poll)[0]


def flags(message):
    return message["offset"], message["attempt"], message["redelivered"]


def refusal(call, *arguments, **options):
    with pytest.raises(RefusedError) as raised:
        call(*arguments, **options)
    return raised.value.args


def header(name, value):
    return {"headers": [{"name": f"lockgate-{name}", "value": str(value)}]}


def dead_letters(api, queue, count, *names):
    until(lambda: api.counts(queue)["dead_lettered"] == count)
    letters = [{one["name"]: one["value"] for one in item["headers"]} for item in api.items(f"{queue}/dead-letters")]
    return sorted(tuple(letter.get(f"lockgate-dead-{name}") for name in names) for letter in letters)


def test_each_end_of_a_lease_sets_the_flags_of_the_next_and_makes_it_stale(api, create):
    queue, worker = create()
    worker.publish({})
    seen = []
    for end, argument in [(worker.settle, "requeue"), (worker.settle, "retry"), (worker.extend, 1)]:
        seen.append(take(worker))
        assert end(seen[-1], argument)
    seen.append(take(worker))
    assert [flags(one) for one in seen] == [(0, 1, False), (0, 1, True), (0, 2, True), (0, 3, True)]
    assert {one["lease_ms"] for one in seen} == {3_600_000}
    assert 0 < seen[0]["fencing"] < seen[1]["fencing"] < seen[2]["fencing"] < seen[3]["fencing"]
    assert [(worker.extend(one, 0), worker.settle(one)) for one in seen] == [(False, False)] * 3 + [(True, True)]
    assert not worker.settle(seen[3])
    assert api.counts(queue)["acked"] == 1


def test_messages_that_a_worker_never_saw_are_not_redeliveries(api, create, pool):
    queue, worker = create(partitions=4)
    first = pool.submit(take, worker)
    until(lambda: api.counts(queue)["members"])
    api.publish(queue, *({"partition": partition} for partition in range(4)))
    messages = [first.result(), *(take(worker) for _ in range(3))]
    assert [flags(one) for one in messages] == [(0, 1, False)] * 4


def test_a_dead_letter_has_its_reason_and_the_last_error(api, create):
    queue, worker = create(max_attempts="2")
    worker.publish({})
    worker.settle(take(worker), "fail", error="€" * 400)
    worker.publish({})
    for error in ("first", "second"):
        worker.settle(take(worker), "retry", error=error)
    worker.publish({"ttl_ms": 1})
    expected = [("0", "rejected", "€" * 341), ("1", "max_attempts", "second"), ("2", "expired", None)]
    assert dead_letters(api, queue, 3, "offset", "reason", "error") == expected


def test_higher_priorities_are_delivered_first(create):
    _, worker = create(max_priority="5")
    worker.publish({}, {"priority": 1}, {"priority": 5}, {"priority": 200})
    assert [take(worker)["offset"] for _ in range(4)] == [2, 3, 1, 0]


def test_only_its_own_key_waits_for_a_message_until_that_is_cancelled(create):
    _, worker = create(ordering="key")
    worker.publish({"key": "a", "delay_ms": DAY_MS}, {"key": "a"}, {"key": "b"}, {"key": "b"}, {"key": "b"})
    running = take(worker)
    assert (running["offset"], worker.poll()) == (2, [])
    assert [worker.cancel(offset) for offset in (2, 2, 99)] == [1, 0, 0]
    assert not worker.settle(running)
    following = take(worker)
    assert (flags(following), following["fencing"] > running["fencing"]) == ((3, 1, False), True)
    assert worker.settle(following, "retry", delay_ms=DAY_MS)
    assert (worker.poll(), worker.cancel(0)) == ([], 1)
    assert flags(take(worker)) == (1, 1, False)


@pytest.mark.parametrize("sizes", [[10], [4, 5, 1], [1, 1, 1]], ids=str)
def test_a_message_that_crashes_its_workers_takes_no_other_along(impatient_broker, protocol, create, sizes):
    api = impatient_broker.admin
    queue, producer = create(impatient_broker, partitions=len(sizes), max_attempts="2")
    for partition, size in enumerate(sizes):
        producer.publish(*[{}] * size, partition=partition)

    def work():
        worker = protocol(impatient_broker, queue)
        held = sorted(worker.poll(10), key=lambda one: (one["partition"], one["offset"]))
        if held and (held[0]["partition"], held[0]["offset"]) == (0, 0):
            worker.crash(held[0], held)
            until(lambda: api.counts(queue)["leased"] == 0)
        else:
            assert all(worker.settle(one) for one in held)
        return not api.items(f"{queue}/groups/default/messages")

    until(work)
    assert api.counts(queue)["acked"] == sum(sizes) - 1
    assert dead_letters(api, queue, 1, "partition", "offset", "reason") == [("0", "0", "max_attempts")]


def test_an_exclusive_worker_stays_active_until_its_lease_expires(broker, protocol, create):
    queue, active = create(exclusive="true")
    standby = protocol(broker, queue)
    active.publish({}, {})
    first = take(active)
    assert standby.poll() == []
    assert active.settle(first)
    assert standby.poll() == []
    assert active.extend(take(active), 1)
    assert flags(take(standby)) == (1, 2, True)
    active.publish({})
    assert active.poll() == []


def test_a_paused_group_keeps_its_leases_and_delivers_nothing(api, create):
    queue, worker = create()
    worker.publish({}, {})
    held = take(worker)
    api.patch(f"{queue}/groups/default", paused=True)
    until(lambda: "the group is paused" in api.counts(queue)["waiting"])
    assert (worker.poll(), worker.settle(held)) == ([], True)


@pytest.mark.parametrize("kind", ["queue", "stream"])
def test_a_repeat_returns_the_first_position_even_after_the_ack(broker, api, protocol, kind):
    worker = protocol(broker, api.create_topic(kind=kind))
    a, b = {"dedup_id": "a"}, {"dedup_id": "b"}
    assert worker.publish(a) == [(0, False)]
    assert worker.settle(take(worker))
    assert worker.publish({}, a, b, b, {}) == [(1, False), (0, True), (2, False), (2, True), (3, False)]
    assert worker.publish(b, header("dedup-id", "a")) == [(2, True), (0, True)]
    assert ([take(worker)["offset"] for _ in range(3)], worker.poll()) == ([1, 2, 3], [])


def test_the_oldest_id_is_forgotten_at_the_limit(create):
    _, worker = create(dedup_max_ids="2")
    assert [worker.publish({"dedup_id": one})[0][0] for one in "abcca"] == [0, 1, 2, 2, 3]


def test_an_id_selects_the_same_partition_over_both_protocols(broker, api):
    queue = api.create_queue(partitions=7)
    for one in "abcd":
        [first] = api.publish(queue, {"dedup_id": one})
        report = broker.cli("queue", "put", topic_name(queue), "--dedup-id", one, stdin="again\n")
        assert f"repeats partition {first['partition']} offset {first['offset']}" in report


def test_an_invalid_record_rejects_its_whole_batch(api, create):
    queue, worker = create()
    seconds = int(time.time()) + 60
    times = [header("not-before", seconds), header("expires", seconds), header("delay-ms", "1s")]
    limits = [{"delay_ms": 366 * DAY_MS}, {"ttl_ms": 366 * DAY_MS}, {"dedup_id": ""}, {"dedup_id": "x" * 1025}]
    for record in [*times, *limits, header("dedup-id", "")]:
        assert refusal(worker.publish, {}, record) == BAD_BATCH, record
    assert api.items(f"{queue}/groups/default/messages") == []


def test_an_invalid_settle_keeps_the_lease(create):
    _, worker = create()
    worker.publish({})
    message = take(worker)
    delays = [(action, {"delay_ms": 1}) for action in ("ack", "requeue", "fail")]
    errors = [(action, {"error": "text"}) for action in ("ack", "requeue")]
    for action, options in [*delays, *errors, ("retry", {"delay_ms": 366 * DAY_MS})]:
        assert refusal(worker.settle, message, action, **options) == INVALID, (action, options)
    assert refusal(worker.extend, message, DAY_MS) == INVALID
    assert worker.settle(message)


def test_missing_targets_have_their_error_kinds(broker, api, protocol, create):
    queue, worker = create()
    assert refusal(worker.publish, {}, partition=1) == (404, "partition_not_found")
    assert refusal(worker.cancel, 0, partition=1) == (404, "partition_not_found")
    assert refusal(protocol(broker, queue, "missing").poll) == (404, "group_not_found")
    assert refusal(protocol(broker, queue, "a b").poll) == (400, "invalid_name")
    api.delete(queue)
    assert refusal(worker.poll) == (404, "topic_not_found")


def test_a_full_queue_confirms_a_repeat(create):
    _, worker = create(max_messages="1")
    worker.publish({"dedup_id": "a"})
    assert worker.publish({"dedup_id": "a"}) == [(0, True)]


@pytest.mark.parametrize(
    ("topic", "record", "options"),
    [
        ({"kind": "stream"}, {"delay_ms": 1000}, "--delay 1s"),
        ({"kind": "stream"}, {"ttl_ms": 1000}, "--ttl 1s"),
        ({"kind": "queue"}, {"delay_ms": 2000, "ttl_ms": 1000}, "--delay 2s --ttl 1s"),
        ({"kind": "queue"}, {"ttl_ms": 0}, "--ttl 0"),
        ({"kind": "queue"}, {"priority": 1}, "--priority 1"),
        ({"kind": "queue", "settings": {"dedup_window_ms": "0"}}, {"dedup_id": "a"}, "--dedup-id a"),
    ],
)
def test_an_option_that_cannot_apply_is_an_error(broker, api, topic, record, options):
    """On the wire these are plain headers, so the native side is the command line."""
    path = api.create_topic(**topic)
    assert failure(api.send("POST", f"{path}/records", {"records": [record]})) == INVALID
    assert broker.try_cli("queue", "put", topic_name(path), *options.split(), stdin="job\n").returncode == 2
    assert api.publish(path, "first")[0]["offset"] == 0
