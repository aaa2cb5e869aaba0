"""Share groups reject invalid acknowledgements, and redeliver records, as Kafka does."""

import itertools

import pytest
from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, AcknowledgeType, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType

from kafka_acls.codec import call
from kafka_api.probe import new_topic
from support.waiting import PATIENCE, until
from support.wire import Wire

ACCEPT, RENEW = 1, 4
INVALID_REQUEST, INVALID_RECORD_STATE, SESSION_NOT_FOUND, INVALID_SESSION_EPOCH = 42, 121, 122, 123


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("system", ["kafka", "lockgate"])
def test_invalid_acknowledgements(request, system, version):
    address, name, epochs = request.getfixturevalue(system).address, f"shared-{version}", itertools.count()
    producer = Producer({"bootstrap.servers": address})
    with Wire(address) as wire:
        created = wire.call("CreateTopics", topics=[new_topic(name)], timeout_ms=30_000).topics[0]
        member = {"GroupId": name, "MemberId": "AAAAAAAAAAAAAAAAAAAAAw", "TopicId": created.topic_id.bytes}
        limits = {"AcknowledgementBatches": [], "ForgottenTopicsData": [], "MaxRecords": 1, "BatchSize": 1}

        def is_assigned():
            call(wire, "FindCoordinator", 3, {"Key": name})
            return "TopicId" in dict(call(wire, "ShareGroupHeartbeat", 1, member | {"SubscribedTopicNames": name}))

        def acquire():
            producer.produce(name, "value", partition=0)
            assert producer.flush(PATIENCE) == 0
            fields = member | limits | {"ShareSessionEpoch": next(epochs), "MaxWaitMs": 500}
            return [value for field, value in call(wire, "ShareFetch", version, fields) if field == "FirstOffset"]

        def acknowledge(first, last, kind=ACCEPT, **session):
            fields = member | {"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": kind}
            response = call(
                wire, "ShareAcknowledge", version, fields | (session or {"ShareSessionEpoch": next(epochs)})
            )
            return max(value for field, value in response if field == "ErrorCode")

        until(is_assigned)
        [held] = until(acquire)
        errors = {
            "reversed": (acknowledge(held + 1, held), INVALID_REQUEST),
            "unknown type": (acknowledge(held, held, 9), INVALID_REQUEST),
            "no type": (acknowledge(held, held, []), INVALID_REQUEST),
            "undeclared renewal": (acknowledge(held, held, RENEW), INVALID_REQUEST),
            "never acquired": (acknowledge(held + 500, held + 500), INVALID_REQUEST),
            "partly acquired": (acknowledge(held, held + 500), INVALID_REQUEST),
            "wrong epoch": (acknowledge(held, held, ShareSessionEpoch=9999), INVALID_SESSION_EPOCH),
            "opening epoch": (acknowledge(held, held, ShareSessionEpoch=0), INVALID_SESSION_EPOCH),
            "stranger": (acknowledge(held, held, ShareSessionEpoch=1, MemberId="A" * 21 + "g"), SESSION_NOT_FOUND),
            "valid": (acknowledge(held, held), 0),
            # Kafka confirms any acknowledgement below the start offset, although it has no effect.
            "repeated": (acknowledge(held, held), 0 if system == "kafka" else INVALID_RECORD_STATE),
        }
        assert {case: found for case, (found, expected) in errors.items() if found != expected} == {}


@pytest.mark.parametrize("system", ["kafka", "lockgate"])
def test_the_neighbours_of_a_bad_record_arrive_with_their_timestamp_type(request, system):
    name, config = "rows", {"bootstrap.servers": request.getfixturevalue(system).address}
    admin, producer = AdminClient(config), Producer(config | {"linger.ms": 500})
    admin.create_topics([NewTopic(name, 1, config={"message.timestamp.type": "LogAppendTime"})])[name].result(PATIENCE)
    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    group = ConfigResource(ResourceType.GROUP, name, incremental_configs=[earliest])
    admin.incremental_alter_configs([group])[group].result(PATIENCE)
    for number in range(20):
        producer.produce(name, "bad" if number == 7 else "good", partition=0)
    assert producer.flush(PATIENCE) == 0
    consumer, stored = ShareConsumer(config | {"group.id": name, "share.acknowledgement.mode": "explicit"}), {}
    consumer.subscribe([name])

    def store_all_or_none():
        batch = list(consumer.poll(0.3))
        fails = any(record.value() == b"bad" for record in batch)
        for record in batch:
            consumer.acknowledge(record, AcknowledgeType.RELEASE if fails else AcknowledgeType.ACCEPT)
        assert not any(consumer.commit_sync(PATIENCE).values())
        stored.update({record.offset(): record.timestamp()[0] for record in batch if not fails})
        return len(stored) == 19

    try:
        until(store_all_or_none)
    finally:
        consumer.close()
    assert set(stored.values()) == {TIMESTAMP_LOG_APPEND_TIME}
