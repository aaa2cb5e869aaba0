"""Invalid acknowledgements get Kafka's errors, and settle nothing."""

import itertools

import pytest
from confluent_kafka import Producer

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
