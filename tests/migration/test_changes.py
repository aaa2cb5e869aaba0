"""Generated changes to Kafka between the commands: `verify` notices each, and `finish` leaves both sides equal.

LOCKGATE_FUZZ_SEED selects other changes.
"""

import os
import random
from collections.abc import Callable

import pytest
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from harness import access
from harness.endpoint import Endpoint, binary, results
from harness.migration import Migration
from harness.source import DAY_MS, Kafka
from support.waiting import unique, until
from support.wire import Wire

pytestmark = pytest.mark.full
SEED = int(os.environ.get("LOCKGATE_FUZZ_SEED", "1"))
SETTINGS = ("retention.ms", "retention.bytes", "segment.bytes", "delete.retention.ms")


@pytest.fixture
def source(kafka: Kafka) -> Kafka:
    return kafka


class Changes:
    """Each change returns the subject of the finding that it must cause."""

    def __init__(self, move: Migration, choices: random.Random) -> None:
        self.move, self.source, self.choices = move, move.source, choices
        self.topics: list[str] = []
        self.users: list[str] = []
        self.groups: list[str] = []
        self.base = move.topic("base", 40, 2)
        for user in ("ann", "bob"):
            access.create_login(move.target, user)
        # Every topic and group has an ACL throughout.
        access.add_acls(self.source, *(access.acl("bob", "ALL", kind, move.prefix) for kind in ("TOPIC", "GROUP")))

    def take(self, names: list[str]) -> str:
        return names.pop(self.choices.randrange(len(names)))

    def add_topic(self) -> str:
        self.topics.append(self.move.topic(unique("topic"), 6, self.choices.randint(1, 3)))
        return f"topic {self.topics[-1]}"

    def delete_topic(self) -> str:
        self.source.delete(topic := self.take(self.topics))
        return f"topic {topic}"

    def expand(self) -> str:
        topic = self.choices.choice(self.topics)
        self.source.expand(topic, count := self.source.topics()[topic] + 1)
        self.source.write(topic, binary(10, count))
        return f"topic {topic}"

    def tune(self) -> str:
        self.source.alter(self.base, {self.choices.choice(SETTINGS): str(self.choices.randrange(DAY_MS, 9 * DAY_MS))})
        return f"topic {self.base}"

    def untune(self) -> str:
        """Returns a setting that has been copied to its default."""
        name, value = self.choices.choice(SETTINGS), str(10 * DAY_MS)
        self.source.alter(self.base, {name: value})
        self.move.run("copy")
        entry = ConfigEntry(name, None, incremental_operation=AlterConfigOpType.DELETE)
        resource = ConfigResource(ResourceType.TOPIC, self.base, incremental_configs=[entry])
        results(self.source.admin.incremental_alter_configs([resource]))
        until(lambda: self.source.settings(self.base)[name] != value)
        return f"topic {self.base}"

    def add_group(self) -> str:
        self.groups.append(group := self.move.prefix + unique(self.choices.choice(["plain", "a:b"])))
        for partition in (0, 1):
            self.source.commit(group, self.base, self.choices.randrange(20), partition=partition)
        return f"group {group}"

    def commit(self) -> str:
        group = self.choices.choice(self.groups)
        offset = (self.source.committed(group, self.base) or 0) + self.choices.randrange(1, 20)
        self.source.commit(group, self.base, offset % 20)
        return f"group {group}"

    def delete_offset(self) -> str:
        group = self.take(self.groups)
        with Wire(self.source.address) as wire:
            topics = [{"name": self.base, "partitions": [{"partition_index": self.choices.randrange(2)}]}]
            assert wire.call("OffsetDelete", group_id=group, topics=topics).error_code == 0
        return f"group {group}"

    def delete_group(self) -> str:
        results(self.source.admin.delete_consumer_groups([group := self.take(self.groups)]))
        return f"group {group}"

    def add_acl(self) -> str:
        pick = self.choices.choice
        name = unique("name") + pick(["", "-"])
        kind, operation = pick(["TOPIC", "GROUP", "TRANSACTIONAL_ID"]), pick(["ALL", "DESCRIBE"])
        access.add_acls(self.source, access.acl("ann", operation, kind, name, pick(["ALLOW", "DENY"])))
        return "user ann"

    def delete_acl(self) -> str:
        own = sorted((one for one in access.acls(self.source) if one.principal == "User:ann"), key=lambda one: one.name)
        access.delete_acl(self.source, self.choices.choice(own))
        return "user ann"

    def add_user(self) -> None:
        self.users.append(user := unique("user"))
        access.add_user(self.source, user)
        access.create_login(self.move.target, user)

    def delete_user(self) -> str:
        access.delete_user(self.source, user := self.take(self.users))
        return f"user {user}"

    def state(self, side: Endpoint) -> object:
        topics = [topic for topic in side.topics() if topic.startswith(self.move.prefix)]
        groups = [group for group in side.groups() if group.startswith(self.move.prefix)]
        offsets = {(group, at): side.committed(group, self.base, at) for group in groups for at in (0, 1)}
        settings = side.settings(self.base)
        return (
            {topic: side.read(topic) for topic in topics},
            # The segments' default sizes differ.
            [settings[name] for name in SETTINGS if name != "segment.bytes"],
            {key: offset for key, offset in offsets.items() if offset is not None},
            access.acls(side),
            access.scram_users(side) - {"root", "ann", "bob"},
        )


def expect_only(move: Migration, subject: str, command: str) -> str:
    outcome = move.finish(code=1) if command == "finish" else move.run(command, code=1)
    assert {one["subject"] for one in outcome.report["findings"] if one["severity"] == "error"} == {subject}
    return outcome.expect("error", subject)


@pytest.mark.parametrize("seed", [SEED, SEED + 1])
def test_no_change_goes_unnoticed(move: Migration, seed: int) -> None:
    move.callback(access.reset, move.source)
    choices = random.Random(seed)
    of = Changes(move, choices)
    for add in [of.add_topic, of.add_group, of.add_acl, of.add_user] * 4:
        add()
    move.run("copy")
    updates = [of.add_topic, of.expand, of.tune, of.untune, of.add_group, of.commit, of.add_acl]
    deletions = [of.delete_topic, of.delete_offset, of.delete_group, of.delete_acl, of.delete_user]

    def run(changes: list[Callable[[], str]]) -> None:
        for change in choices.sample(changes, len(changes)):
            print(change.__name__, subject := change())
            remedy = expect_only(move, subject, "verify")
            if change in deletions:
                expect_only(move, subject, "finish")
            if change == of.delete_topic:
                move.apply(remedy)
            move.run("copy", "--deletions", "apply")
            move.run("verify")

    run(updates + deletions)
    # `finish` alone has to catch up with these.
    for change in [of.delete_group, of.delete_acl, of.delete_user, *choices.sample(updates, 3)]:
        change()
    move.finish("--deletions", "apply")
    assert of.state(move.target) == of.state(move.source)
    run([of.add_topic, of.add_acl, of.delete_acl, of.delete_user])
    move.finish()
    assert of.state(move.target) == of.state(move.source)
