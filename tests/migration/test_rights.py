"""After `finish`, applications have the rights that they had in Kafka, and none that were revoked there."""

from collections.abc import Iterator

import pytest

from harness.access import acl, acls, add_acls, add_user, create_login, delete_acl, delete_user, reset, scram_users
from harness.migration import Migration
from harness.source import DAY_MS, PASSWORD, Kafka
from support.wire import Wire, batch
from test_standby import act_as

pytestmark = pytest.mark.full


@pytest.fixture
def source(kafka: Kafka) -> Iterator[Kafka]:
    yield kafka
    reset(kafka)


def may_commit(move: Migration, group: str, topic: str) -> bool:
    with Wire(move.target.address) as wire:
        wire.login("ann", PASSWORD)
        return bool(wire.commit(group, topic, 5) == 0)


def test_a_group_prefix_covers_escaped_ids(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "team:app"
    move.source.commit(group, topic, 4)
    add_acls(move.source, acl("ann", "READ", "TOPIC", topic), acl("ann", "READ", "GROUP", move.prefix))
    create_login(move.target, "ann")
    assert move.finish().report["acls"] == 2
    assert acls(move.target) == acls(move.source)
    assert may_commit(move, group, topic)
    assert not may_commit(move, "other:app", topic)


def test_finish_needs_the_users_of_its_topics(move: Migration) -> None:
    add_acls(move.source, acl("ann", "READ", "TOPIC", move.topic()), acl("bob", "READ", "TOPIC", "unselected"))
    create_login(move.target, "first")
    move.apply(move.finish(code=1).expect("error", "user ann"), PASSWORD)
    move.finish().expect("warning", "user bob")


def test_check_needs_the_grants_on_the_state_cache(move: Migration) -> None:
    topic = move.topic()
    add_acls(move.source, acl("ann", "READ", "TOPIC", topic))
    grants = [f"{action}:topic:{topic}" for action in ("publish", "subscribe", "manage")]
    act_as(move, "mover", "manage:cluster:*", *grants)
    move.run("check", code=1).expect("error", "publish:topic:default/default/kafka.migration")


def test_revokes_only_what_was_copied(move: Migration) -> None:
    copied = acl("ann", "READ", "TOPIC", move.topic())
    add_acls(move.source, copied)
    add_user(move.source, "ann")
    move.target.cluster.cli("key", "create", "app", "--grant=publish:topic:*", "--grant=subscribe:topic:*")
    create_login(move.target, "ann", "write:topic:own")
    move.finish().expect("warning", "passwords")
    delete_acl(move.source, copied)
    delete_user(move.source, "ann")
    move.finish(code=1).expect("error", "ann", "read:topic")
    move.finish("--deletions", "keep").expect("warning", "ann", "read:topic")
    assert copied in acls(move.target)
    remedy = move.finish("--deletions", "apply", code=1).expect("error", "ann", "SCRAM")
    assert acls(move.target) == {acl("ann", "WRITE", "TOPIC", "own")}
    move.apply(remedy)
    move.finish()


def test_a_following_copy_applies_deletions(move: Migration) -> None:
    add_acls(move.source, acl("ann", "READ", "TOPIC", move.topic()))
    add_user(move.source, "ann")
    create_login(move.target, "ann")
    copier = move.start("copy", "--follow", "--deletions", "apply")
    copier.until(lambda: acls(move.target))
    delete_user(move.source, "ann")
    copier.until(lambda: not scram_users(move.target))
    # The ACLs that Kafka keeps do not ask for the user again.
    move.finish().expect("warning", "ann", "deleted")
    copier.wait()


def test_reports_the_brokers_settings(move: Migration, kafka: Kafka) -> None:
    topic, group = move.topic(), move.prefix + "group"
    kafka.commit(group, topic, 4)
    create_login(move.target, "ann")
    assert "allow.everyone" not in move.run("check").output
    settings = {"allow.everyone.if.no.acl.found": "true", "num.partitions": 6, "auto.create.topics.enable": "false"}
    with kafka.reconfigured(settings):
        for outcome in (move.run("check"), move.finish(code=1)):
            # Kafka lists no groups for a moment after its restart.
            assert outcome.report["groups"] == 1
            outcome.expect("warning", "sets super.users, and hides")
            outcome.expect("warning", "sets allow.everyone.if.no.acl.found, and hides")
            outcome.expect("warning", "kafka.default_partitions = 6")
            outcome.expect("warning", 'kafka.auto_create_topics = "off"')
            outcome.expect("warning", f"new topics get retention.ms={30 * DAY_MS} in")
        outcome.expect("error", group, "no ACL")
        move.apply(outcome.expect("error", topic, "no ACL").replace("NAME", "ann"))
        move.finish()
    assert may_commit(move, group, topic)


@pytest.mark.parametrize("through_role", [False, True])
def test_an_administrator_is_no_application(move: Migration, through_role: bool) -> None:
    topic = move.topic()
    grants = ["manage:cluster:*", "publish:topic:*", "subscribe:topic:*"]
    if through_role:
        move.target.cluster.cli("role", "create", "operators", *(f"--grant={grant}" for grant in grants))
        grants[0] = "assume:role:operators"
    create_login(move.target, "ann", *grants)
    move.apply(move.finish(code=1).expect("error", topic, "no ACL").replace("NAME", "ann"))
    move.finish()


def test_a_source_without_an_authorizer_revokes_nothing_and_needs_grants(move: Migration, kafka: Kafka) -> None:
    topic = move.topic()
    add_acls(kafka, copied := acl("ann", "READ", "TOPIC", topic))
    create_login(move.target, "ann")
    move.run("copy")
    with kafka.reconfigured({"authorizer.class.name": None}):
        outcome = move.finish("--deletions", "apply", code=1)
        outcome.expect("warning", "no authorizer")
        assert acls(move.target) == {copied}
        move.apply(outcome.expect("error", "ann", "no longer lists ACLs"))
        move.apply(move.finish(code=1).expect("error", topic, "no ACL").replace("NAME", "ann"))
        move.finish()
    with Wire(move.target.address) as wire:
        wire.login("ann", PASSWORD)
        assert wire.produce(topic, batch([b"a"])).error_code == 0
