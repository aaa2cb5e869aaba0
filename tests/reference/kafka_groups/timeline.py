"""One group, and what its members and an admin client see after each step."""

import contextlib
from collections import deque
from collections.abc import Callable
from typing import Any

from kafka_api.probe import Fields, new_topic
from support.consumer_protocol import describe
from support.waiting import PATIENCE, until
from support.wire import Wire

from .members import ClassicMember, ConsumerMember, Member, Options, Topic, decode_partitions

# Up to four members get equal shares, whichever partitions an assignor picks.
PARTITIONS = 12
# A step has ended when this many rounds of polls have changed nothing.
QUIET_ROUNDS = 5


class Timeline(contextlib.ExitStack):
    def __init__(self, address: str, name: str) -> None:
        super().__init__()
        self.address, self.group, self.admin = address, name, self.enter_context(Wire(address))
        [created] = self.admin.call("CreateTopics", topics=[new_topic(name, PARTITIONS)], timeout_ms=30_000).topics
        assert created.error_code == 0, created
        self.topic = Topic(name, created.topic_id, PARTITIONS)
        self.members: dict[str, Member] = {}
        self.stopped: set[str] = set()
        self.results: list[tuple[str, object]] = []
        self.admin.coordinator(name)
        until(lambda: self.admin.describe_group(name, 5).error_code == 0)
        until(lambda: self.admin.topic(name).error_code == 0)

    def running(self) -> dict[str, Member]:
        return {name: one for name, one in self.members.items() if name not in self.stopped and not one.error}

    def start(self, name: str, kind: str, **options: Any) -> Member:
        create = ConsumerMember if kind == "consumer" else ClassicMember
        member = self.members[name] = create(self.address, self.group, self.topic, Options(kind, **options))
        self.enter_context(member.wire)
        return member

    def add(self, name: str, kind: str, **options: Any) -> Member:
        member = self.start(name, kind, **options)
        self.settle(f"{name} joined as {kind}")
        return member

    def stop(self, name: str) -> None:
        self.members[name].leave()
        self.stopped.add(name)

    def remove(self, name: str) -> None:
        self.stop(name)
        self.settle(f"{name} left")

    def expand(self) -> None:
        self.topic.partitions += PARTITIONS
        topics = [{"name": self.topic.name, "count": self.topic.partitions, "assignments": None}]
        assert self.admin.call("CreatePartitions", topics=topics, timeout_ms=30_000).results[0].error_code == 0
        self.settle("expanded")

    def delete(self) -> None:
        self.record("deletion", self.admin.call("DeleteGroups", groups_names=[self.group]).results[0].error_code)

    def record(self, label: str, value: object) -> None:
        self.results.append((f"{self.group} {len(self.results):02} {label}", value))

    def settle(self, label: str, patience: float = PATIENCE) -> None:
        """Waits for equal shares. Then every member, past or present, tries to commit."""

        def is_balanced() -> bool:
            running = self.running().values()
            return all(len(one.owned) * len(running) == self.topic.partitions for one in running)

        self.observe(label, is_balanced, patience)
        self.record("commits", {name: one.commit(len(self.results)) for name, one in self.members.items()})

    def observe(self, label: str, condition: Callable[[], object] = lambda: True, patience: float = PATIENCE) -> None:
        views: deque[Fields] = deque(maxlen=QUIET_ROUNDS)

        def is_quiet() -> bool:
            for member in self.running().values():
                member.poll()
                # A stuck member loses its partitions before it learns of that.
                owned = [index for one in self.running().values() if not one.omits for index in one.owned]
                assert len(owned) == len(set(owned)), f"{self.group}, {label}: a partition has two readers"
            views.append(self.view())
            return views.count(views[-1]) == QUIET_ROUNDS and bool(condition())

        until(is_quiet, lambda: f"{self.group}, {label}: {views[-1]}", patience)
        self.record(label, views[-1])

    def view(self) -> Fields:
        names = {one.id: name for name, one in self.members.items()}
        listed = [one for one in self.admin.call("ListGroups").groups if one.group_id == self.group]
        classic, consumer = self.admin.describe_group(self.group), describe(self.admin, self.group)

        def classic_member(one: Any) -> Fields:
            share = len(decode_partitions(bytes(one.member_assignment)[2:]))
            return {"instance": one.group_instance_id, "has_metadata": bool(one.member_metadata), "assignment": share}

        def consumer_member(one: Fields) -> Fields:
            shares = {name: len(one[name].get(self.topic.name, [])) for name in ("assignment", "target")}
            same = {name: one[name] for name in ("instance", "client_id", "topics", "type")}
            return same | shares | {"is_suspended": one["epoch"] == -2}

        return {
            "reading": {name: len(one.owned) for name, one in self.running().items()},
            "errors": {name: one.error for name, one in self.members.items() if one.error},
            "offset": self.admin.committed(self.group, self.topic.name, 8)[0],
            "listed": [f"{one.group_type} {one.protocol_type} {one.group_state}" for one in listed],
            "classic": f"{classic.error_code} {classic.group_state} {classic.protocol_type} {classic.protocol_data}",
            "classic_members": {names.get(one.member_id, "new"): classic_member(one) for one in classic.members},
            "consumer": f"{consumer['error_code']} {consumer['state']} {consumer['assignor']}",
            "consumer_members": {names.get(one["id"], "new"): consumer_member(one) for one in consumer["members"]},
        }
