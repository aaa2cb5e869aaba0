"""What only Apache Kafka has as a source: its logins, its ACLs, its settings and its retention."""

import re
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from confluent_kafka.admin import (
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from reference.kafka import start_kafka

from harness.access import acl, acls, add_acls, reset
from harness.endpoint import Endpoint, Lockgate, binary, results, send
from harness.migration import Migration
from harness.source import DAY_MS, MECHANISMS, PASSWORD, Kafka
from harness.topics import repeating
from support.records import Record
from support.waiting import PATIENCE, until

pytestmark = pytest.mark.full


def log_in(move: Migration, kafka: Kafka, user: str, password: str = PASSWORD) -> None:
    move.url = f"kafkas://{user}:{quote(password, safe='')}@{kafka.sasl_address}"
    move.selection += ["--from-ca", str(kafka.certificate)]


@pytest.fixture(scope="module", autouse=True)
def scram_users(kafka: Kafka) -> None:
    for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512):
        change = UserScramCredentialUpsertion("root", ScramCredentialInfo(mechanism, 4096), PASSWORD.encode())
        results(kafka.admin.alter_user_scram_credentials([change]))


@pytest.fixture
def source(kafka: Kafka) -> Iterator[Kafka]:
    yield kafka
    reset(kafka)


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_logs_in_over_tls(move: Migration, kafka: Kafka, mechanism: str) -> None:
    topic = move.topic()
    log_in(move, kafka, "root")
    move.run("copy", "--sasl-mechanism", mechanism)
    move.assert_same(topic)


def test_negotiates_the_mechanism_with_a_password_from_the_environment(move: Migration, kafka: Kafka) -> None:
    topic = move.topic()
    move.url, move.environment["LOCKGATE_MIGRATE_PASSWORD"] = f"kafkas://root@{kafka.sasl_address}", PASSWORD
    move.run("copy", "--from-ca", kafka.certificate)
    move.assert_same(topic)


def test_logs_in_with_a_certificate(move: Migration, kafka: Kafka) -> None:
    topic = move.topic()
    move.url = f"kafkas://{kafka.mutual_tls_address}"
    identity = ["--from-cert", kafka.certificate, "--from-key", kafka.key]
    assert "certificate" in move.run("copy", "--timeout", "3s", *identity, code=1).output
    move.run("copy", "--from-ca", kafka.certificate, *identity)
    move.assert_same(topic)


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_a_wrong_password_ends_even_a_following_copy(move: Migration, kafka: Kafka, mechanism: str) -> None:
    topic = move.topic()
    log_in(move, kafka, "root", "not-the-secret")
    output = move.run("copy", "--follow", "--sasl-mechanism", mechanism, code=1).output
    assert re.search("(?i)authentication|password|credential", output)
    assert "not-the-secret" not in output
    assert topic not in move.target.topics()


def test_needs_only_the_documented_acls(move: Migration, kafka: Kafka) -> None:
    topic, group = move.topic(), move.prefix + "group"
    kafka.commit(group, topic, 4)
    log_in(move, kafka, "mover")
    move.selection += ["--sasl-mechanism", "plain"]
    add_acls(kafka, *(acl("mover", operation, "TOPIC", topic) for operation in ("DESCRIBE", "DESCRIBE_CONFIGS")))
    add_acls(kafka, acl("mover", "DESCRIBE", "GROUP", "*"), acl("mover", "DESCRIBE", "BROKER", "kafka-cluster"))
    move.run("copy", code=1).expect("error", topic, "(?i)authoriz|denied|Read")
    add_acls(kafka, acl("mover", "READ", "TOPIC", topic))
    for command in ("check", "copy", "verify", "finish"):
        move.run(command)
    move.assert_same(topic)
    assert move.target.committed(group, topic) == 4


def test_the_copiers_own_acls_do_not_hide_a_lockout(move: Migration, kafka: Kafka) -> None:
    topic = move.topic()
    log_in(move, kafka, "mover")
    move.selection += ["--sasl-mechanism", "plain"]
    add_acls(kafka, acl("mover", "ALL", "TOPIC", topic), acl("mover", "DESCRIBE", "BROKER", "kafka-cluster"))
    add_acls(kafka, acl("mover", "DESCRIBE", "GROUP", "*"))
    move.target.cluster.cli("user", "create", "ann", stdin=PASSWORD)
    move.finish(code=1).expect("error", topic, "no ACL")


def test_deletes_nothing_that_the_source_only_hides(move: Migration, kafka: Kafka) -> None:
    topic, hidden, group = move.topic(), move.topic("hidden"), move.prefix + "group"
    kafka.commit(group, topic, 4)
    move.run("copy")
    log_in(move, kafka, "mover")
    move.selection += ["--sasl-mechanism", "plain", "--no-acls", "--deletions", "apply"]
    add_acls(kafka, acl("mover", "ALL", "TOPIC", topic))
    outcome = move.finish(code=1)
    outcome.expect("error", group, "does not reveal")
    outcome.expect("error", hidden, "hides")
    outcome.expect("warning", "super.users", "unknown", "DescribeConfigs")
    assert (move.target.committed(group, topic), move.target.ends(hidden)) == (4, [10])


def test_copies_the_acls_of_existing_users(move: Migration) -> None:
    topic, secret = move.topic(), move.topic("secret")
    of_ann = {
        acl("ann", "READ", "TOPIC", move.prefix),
        acl("ann", "READ", "TOPIC", secret, "DENY"),
        acl("ann", "READ", "GROUP", "reader"),
        acl("ann", "WRITE", "TRANSACTIONAL_ID", "billing-"),
    }
    of_bob = acl("bob", "WRITE", "TOPIC", topic)
    add_acls(move.source, *of_ann, of_bob)
    move.target.cluster.cli("user", "create", "ann", stdin=PASSWORD)
    move.run("check").expect("warning", "bob")
    move.run("copy", "--no-acls")
    assert not acls(move.target)
    move.run("copy").expect("warning", "bob")
    assert acls(move.target) == of_ann
    move.target.cluster.cli("user", "create", "bob", stdin=PASSWORD)
    move.run("copy")
    assert acls(move.target) == acls(move.source) == {*of_ann, of_bob}


def test_an_unsupported_deny_never_widens_access(move: Migration) -> None:
    topic = move.topic()
    allow = acl("ann", "READ", "TOPIC", topic)
    add_acls(move.source, allow, acl("ann", "READ", "TOPIC", topic, "DENY", host="127.0.0.9"))
    move.target.cluster.cli("user", "create", "ann", stdin=PASSWORD)
    for command in ("check", "copy"):
        move.run(command, code=1).expect("error", "ann", "127.0.0.9")
    assert acls(move.target) != {allow}


def test_check_lists_what_would_differ(move: Migration) -> None:
    topic = move.topic(settings={"unclean.leader.election.enable": "true"})
    move.source.commit(move.prefix + "group", topic, 1)
    move.selection = []
    checked = move.run("check")
    checked.expect("warning", topic, "unclean.leader.election.enable")
    checked.expect("warning", "root")
    assert checked.topic(topic)["records"] == 10
    assert {one["name"] for one in checked.report["topics"]} == {
        name for name in move.source.topics() if not name.startswith("__")
    }
    add_acls(move.source, acl("*", "READ", "TOPIC", topic, "DENY"))
    move.run("check", code=1).expect("error", r"User:\*")
    assert not move.target.cluster.topics()


def test_reports_a_group_id_with_three_parts(move: Migration) -> None:
    # Lockgate reads it as TENANT/NAMESPACE/NAME.
    topic, foreign, plain = move.topic(), move.prefix + "a/b/c", move.prefix + "plain"
    for group in (foreign, plain):
        move.source.commit(group, topic, 4)
    move.callback(lambda: results(move.source.admin.delete_consumer_groups([foreign])))
    for command in ("check", "copy"):
        move.run(command, code=1).expect("error", foreign)
    assert move.target.committed(plain, topic) == 4


def test_an_empty_cleanup_policy_keeps_all_records(move: Migration) -> None:
    topic = move.topic(settings={"cleanup.policy": ""})
    move.run("copy")
    move.finish()
    assert move.target.settings(topic)["retention.ms"] == "-1"


def test_follows_a_failover_among_three_brokers(tmp_path: Path, target: Lockgate) -> None:
    settings = {"default.replication.factor": 3, "offsets.topic.num.partitions": 3}
    with (
        start_kafka(tmp_path, 3, settings) as kafka,
        Migration(tmp_path, Endpoint(kafka.address, kafka.nodes[1]), target) as move,
    ):
        topic, groups = move.topic(partitions=6), [f"group-{number}" for number in range(3)]
        copier, producer = move.follow(), move.source.producer({"enable.idempotence": True})
        for group in groups:
            move.source.commit(group, topic, 1)
        with repeating(lambda: send(producer, topic, binary(60, 6))):
            move.catch_up(copier, topic)
            move.source.server.kill()
            move.source.write(topic, binary(60, 6))
            move.catch_up(copier, topic)
        # librdkafka's admin client would keep waiting for the dead coordinator.
        move.source = Endpoint(kafka.nodes[2].address, kafka.nodes[2])
        for group in groups:
            move.source.commit(group, topic, 7)
        copier.until(lambda: all(target.committed(group, topic) == 7 for group in groups))
        move.finish()
        copier.wait()
        move.assert_same(topic)


def test_retention_counts_from_the_records_timestamps(move: Migration) -> None:
    old, young = (move.topic(name, 0, settings={"retention.ms": 2 * DAY_MS}) for name in ("old", "young"))
    for topic, days in ((old, 3), (young, 1)):
        move.source.write(topic, [Record(value=b"v", timestamp=int(time.time() * 1000) - days * DAY_MS)] * 10)
    move.run("copy")
    move.finish()
    assert move.source.starts(old) == [0]
    # Removal may be a minute late.
    until(lambda: move.target.starts(old) == [10], patience=60 + PATIENCE)
    move.assert_same(young)
    move.assert_open(old)
