"""Leasing, settling and extending messages; work groups and dead letters."""

import threading

import pytest
from timeouts import bound

from support.api import LONG_POLL_MS, failure, receipts, topic_name, unique, values
from support.waiting import until


def headers(message):
    return {header["name"]: header["value"] for header in message["headers"]}


def worker(api):
    """A principal of its own, whose long polls can be told from others."""
    name = unique("worker")
    return name, api.using(api.create_key(name, "subscribe:topic:*"))


def test_a_leased_message_goes_to_no_other_worker_and_an_ack_removes_it(api):
    queue = api.create_queue()
    api.publish(queue, {"key": "k", "value_base64": "/wA=", "headers": [{"name": "h", "value": "v"}]}, "b", "c")
    [first] = api.lease(queue)
    assert (first["key"], first["value_base64"], headers(first)) == ("k", "/wA=", {"h": "v"})
    assert (first["attempt"], first["redelivered"], first["lease_ms"]) == (1, False, 30_000)
    rest = api.lease(queue, max_messages=10)
    assert values(rest) == ["b", "c"]
    assert api.lease(queue, wait_ms=50) == []
    assert api.settle(queue, [first, *rest]) == []
    assert {"ready": 0, "leased": 0, "acked": 3}.items() <= api.counts(queue).items()


def test_a_new_queue_takes_16_mib_in_base64(api):
    queue, value = api.create_queue(), "////" * ((16 << 20) // 3) + "/w=="
    api.publish(queue, {"key": "k", "value_base64": value, "headers": [{"name": "h", "value": "v"}]})
    [message] = api.lease(queue, wait_ms=LONG_POLL_MS)
    assert len(message["value_base64"]) == len(value)
    assert api.settle(queue, [message]) == []


def test_requeue_costs_no_attempt_and_retry_costs_one(api):
    queue = api.create_queue(retry_backoff_ms="5m")
    api.publish(queue, "job")
    api.settle(queue, api.lease(queue), action="requeue")
    [message] = api.lease(queue)
    assert (message["attempt"], message["redelivered"]) == (1, True)
    api.settle(queue, [message], action="retry", delay_ms=10)
    [message] = api.lease(queue, wait_ms=LONG_POLL_MS)
    assert message["attempt"] == 2
    api.settle(queue, [message], action="retry")
    assert api.lease(queue) == []
    [waiting] = api.items(f"{queue}/groups/default/messages")
    assert (waiting["state"], waiting["failures"]) == ("delayed", 2)


def test_a_receipt_is_stale_once_it_is_settled_or_has_expired(api):
    queue = api.create_queue(retry_backoff_ms="1ms")
    api.publish(queue, "settled", "expired", "held")
    settled, expired, held = api.lease(queue, max_messages=3)
    api.settle(queue, [settled])
    api.post(f"{queue}/groups/default/extend", receipts=[expired["receipt"]], lease_ms=100)
    [again] = api.lease(queue, wait_ms=LONG_POLL_MS)
    assert (again["value"], again["attempt"]) == ("expired", 2)
    stale = sorted(receipts([settled, expired]))
    assert sorted(api.post(f"{queue}/groups/default/extend", receipts=stale)["stale"]) == stale
    assert sorted(api.settle(queue, [settled, expired, held])) == stale
    assert api.settle(queue, [again]) == []


def test_an_extended_lease_outlasts_the_others(api):
    queue = api.create_queue(lease_ms=f"{bound(5000):.0f}", retry_backoff_ms="1ms")
    api.publish(queue, "extended", "left")
    extended, _ = api.lease(queue, max_messages=2)
    assert api.post(f"{queue}/groups/default/extend", receipts=[extended["receipt"]], lease_ms=600_000)["stale"] == []
    assert values(api.lease(queue, max_messages=2, wait_ms=LONG_POLL_MS)) == ["left"]
    assert api.settle(queue, [extended]) == []


def test_a_receipt_settles_nothing_in_another_topic_or_group(api):
    queue, other = api.create_queue(), api.create_queue()
    api.publish(queue, "job")
    api.post(f"{queue}/groups", name="audit")
    leased, _ = api.lease(queue), api.lease(queue, "audit")
    for path, texts in [(other, receipts(leased)), (queue, ["nonsense"]), (queue, [])]:
        assert failure(api.send("POST", f"{path}/groups/default/settle", {"receipts": texts}))[0] == 400
    assert api.settle(queue, leased, "audit") == receipts(leased)
    assert [api.counts(queue, group)["leased"] for group in ("default", "audit")] == [1, 1]


def test_delay_and_expiry_apply_to_published_messages(api):
    queue = api.create_queue()
    api.publish(queue, {"value": "late", "delay_ms": 600_000}, {"value": "expired", "ttl_ms": 1})
    until(lambda: api.counts(queue)["dropped"] == 1)
    api.publish(queue, {"value": "soon", "delay_ms": 100})
    assert values(api.lease(queue, max_messages=3, wait_ms=LONG_POLL_MS)) == ["soon"]
    until(lambda: {"delayed": 1, "dropped": 1}.items() <= api.counts(queue).items())


@pytest.mark.parametrize("partitions", [1, 8])
def test_a_long_poll_leases_no_more_than_it_asked_for(broker, api, pool, partitions):
    queue, (name, client) = api.create_queue(partitions=partitions), worker(api)
    poll = pool.submit(client.lease, queue, wait_ms=LONG_POLL_MS)
    broker.wait_for_requests(name, partitions)
    api.publish(queue, *({"value": str(number), "partition": number % partitions} for number in range(8)))
    assert len(poll.result()) == 1
    until(lambda: {"leased": 1, "ready": 7}.items() <= api.counts(queue).items())
    assert [message["attempt"] for message in api.lease(queue, max_messages=8)] == [1] * 7


def test_a_long_poll_reaches_more_partitions_than_it_can_wait_on_at_once(broker, api, pool):
    queue, (name, client) = api.create_queue(partitions=260), worker(api)
    poll = pool.submit(client.lease, queue, wait_ms=LONG_POLL_MS)
    broker.wait_for_requests(name, 200)
    api.publish(queue, {"value": "job", "partition": 259})
    assert values(poll.result()) == ["job"]
    api.delete(queue)


@pytest.mark.parametrize("partitions", [1, 6])
def test_concurrent_workers_on_all_nodes_get_every_message_once(cluster, pool, partitions):
    admin, jobs = cluster[1].admin, [str(number) for number in range(120)]
    queue, handled, done = admin.create_queue(partitions=partitions), [], threading.Event()
    cluster.sync()

    def work(api, max_messages):
        while not done.is_set():
            if messages := api.lease(queue, max_messages=max_messages, wait_ms=300):
                assert len(messages) <= max_messages
                assert api.settle(queue, messages) == []
                handled.extend((message["value"], message["attempt"]) for message in messages)

    workers = [pool.submit(work, node.admin, count) for node in cluster.values() for count in (1, 5)]
    try:
        for start in range(0, len(jobs), 6):
            admin.publish(queue, *({"key": job, "value": job} for job in jobs[start : start + 6]))
        until(lambda: len(handled) >= len(jobs) or any(one.done() for one in workers))
    finally:
        done.set()
    for one in workers:
        one.result()
    assert sorted(handled) == sorted((job, 1) for job in jobs)
    assert {"ready": 0, "leased": 0, "acked": len(jobs)}.items() <= admin.counts(queue).items()


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_waiting_worker_that_disconnects_costs_no_attempt(broker, api, partitions):
    queue, (name, client) = api.create_queue(partitions=partitions, lease_ms="10m"), worker(api)
    with client.open("POST", f"{queue}/groups/default/lease", body={"wait_ms": LONG_POLL_MS}):
        broker.wait_for_requests(name, partitions)
    # A message that is written to the connection before the broker sees it close is leased, as after a crash.
    until(lambda: broker.requests_in_flight(name) == 0)
    api.publish(queue, "job")
    assert [(one["value"], one["attempt"]) for one in api.lease(queue, wait_ms=LONG_POLL_MS)] == [("job", 1)]


def test_a_receipt_is_extended_and_settled_through_any_node(cluster):
    queue, private = cluster.topic_led_by(3, kind="queue")
    public = next(one["partition"] for one in cluster[1].admin.items(f"{queue}/partitions") if one["replicas"] == [1])
    for leasing in cluster.values():
        for settling in cluster.values():
            leasing.admin.publish(queue, *({"value": "job", "partition": at} for at in (private, public)))
            messages = leasing.admin.lease(queue, max_messages=2)
            assert {message["partition"] for message in messages} == {private, public}
            assert settling.admin.post(f"{queue}/groups/default/extend", receipts=receipts(messages))["stale"] == []
            assert settling.admin.settle(queue, messages) == []
    assert cluster[2].admin.counts(queue)["acked"] == 18


def test_dead_letters_are_listed_and_redriven_by_source_and_reason(api):
    failed = api.create_queue()
    queue, neighbor = (api.create_queue(dead_letter=topic_name(failed), max_attempts="1") for _ in range(2))
    for topic, value, action in [(queue, "a", "fail"), (neighbor, "b", "fail"), (queue, "c", "retry")]:
        api.publish(topic, value)
        api.settle(topic, api.lease(topic), action=action)
    until(lambda: api.counts(failed)["ready"] == 3)
    dead = {one["value"]: headers(one)["lockgate-dead-reason"] for one in api.items(f"{queue}/dead-letters")}
    assert dead == {"a": "rejected", "c": "max_attempts"}
    assert api.get(f"{queue}/dead-letters", limit=1)["more"]

    assert api.post(f"{queue}/dead-letters/redrive", group="other")["redriven"] == 0
    assert api.post(f"{queue}/dead-letters/redrive", reason="max_attempts") == {"redriven": 1, "skipped": 0}
    assert api.post(f"{queue}/dead-letters/redrive") == {"redriven": 1, "skipped": 0}
    assert [(one["value"], one["attempt"]) for one in api.lease(queue, max_messages=9)] == [("c", 1), ("a", 1)]
    assert api.items(f"{queue}/dead-letters") == []
    assert values(api.items(f"{neighbor}/dead-letters")) == ["b"]


def test_chosen_dead_letters_are_redriven(api):
    failed = api.create_queue()
    queue = api.create_queue(dead_letter=topic_name(failed))
    api.publish(queue, *"abc")
    api.settle(queue, api.lease(queue, max_messages=3), action="fail")
    until(lambda: api.counts(failed)["ready"] == 3)
    letter, redrive = api.items(f"{queue}/dead-letters")[1], f"{queue}/dead-letters/redrive"
    chosen = {name: letter[name] for name in ("topic", "partition", "offset")}
    assert failure(api.send("POST", redrive, {"messages": [chosen | {"topic": "other"}]})) == (400, "invalid_request")
    assert api.post(redrive, messages=[]) == {"redriven": 0, "skipped": 0}
    assert api.post(redrive, messages=[chosen]) == {"redriven": 1, "skipped": 0}
    assert api.post(redrive, messages=[chosen]) == {"redriven": 0, "skipped": 1}
    assert values(api.lease(queue, max_messages=3)) == [letter["value"]]


def test_an_invalid_id_header_keeps_the_records_of_all_partitions_from_being_published(api):
    queue = api.create_queue(partitions=2)
    records = [{"partition": 0}, {"partition": 1, "headers": [{"name": "lockgate-dedup-id", "value": ""}]}]
    assert failure(api.send("POST", f"{queue}/records", {"records": records})) == (400, "bad_batch")
    assert api.counts(queue)["ready"] == 0


def test_a_queue_without_a_dead_letter_topic_has_none_to_redrive(api):
    queue = api.create_queue()
    assert api.items(f"{queue}/dead-letters") == []
    assert failure(api.send("POST", f"{queue}/dead-letters/redrive")) == (400, "invalid_request")


def test_a_work_group_is_configured_paused_purged_and_deleted(api):
    queue = api.create_queue(partitions=2)
    group = f"{queue}/groups/audit"
    api.post(f"{queue}/groups", name="audit", settings={"max_attempts": "3"})
    api.publish(queue, *({"value": value, "partition": at} for at, value in enumerate("ab")))
    assert [one["name"] for one in api.items(f"{queue}/groups")] == ["audit", "default"]

    api.patch(group, set={"lease_ms": "1m", "max_attempts": ""}, paused=True)
    assert {"paused": True, "overridden": ["lease_ms"]}.items() <= api.get(group).items()
    until(lambda: "the group is paused" in api.counts(queue, "audit")["waiting"])
    assert api.lease(queue, "audit") == []
    api.patch(group, paused=False)
    assert [one["lease_ms"] for one in api.lease(queue, "audit", wait_ms=LONG_POLL_MS)] == [60_000]
    # A long poll returns the other partition's message after it has responded.
    until(lambda: sorted(one["state"] for one in api.items(f"{group}/messages")) == ["leased", "ready"])

    assert api.post(f"{group}/purge") == {"discarded": 2}
    assert api.counts(queue)["ready"] == 2
    api.delete(group)
    assert failure(api.send("GET", group)) == (404, "group_not_found")


def test_a_publish_may_exceed_one_partition_of_a_bounded_queue(api):
    queue = api.create_queue(partitions=2, max_messages="32")
    assert len(api.publish(queue, *["job"] * 48)) == 48
    assert api.counts(queue)["ready"] == 48
