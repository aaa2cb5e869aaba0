"""Consumer groups and their offsets."""

import struct
from collections.abc import Callable
from typing import Any

from support.consumer_protocol import describe, heartbeat
from support.waiting import until
from support.wire import Wire

from .probe import Fields, Probe

ODD_IDS = ["plain", "Orders Sink", "billing:v2", "team/app", "/a/b/c/d", "größe", "a_20b", "%2F", "g" * 245]
REBALANCE_IN_PROGRESS = 27


def commit(p: Probe, label: str, group: str, topic: str, offsets: dict[int, int], note: str = "", **more: Any) -> None:
    partitions = [
        {"partition_index": index, "committed_offset": offset, "committed_metadata": note}
        for index, offset in offsets.items()
    ]
    p.call("OffsetCommit", label, group_id=group, topics=[{"name": topic, "partitions": partitions}], **more)


def committed(p: Probe, label: str, group: str, topic: str | None) -> None:
    if topic or p.version("OffsetFetch") >= 2:
        fields = {"group_id": group, "topics": topic and [{"name": topic, "partition_indexes": list(range(5))}]}
        p.call("OffsetFetch", label, groups=[fields], **fields)


def delete_offsets(p: Probe, label: str, group: str, topic: str, indexes: list[int]) -> None:
    partitions = [{"partition_index": index} for index in indexes]
    p.call("OffsetDelete", label, group_id=group, topics=[{"name": topic, "partitions": partitions}])


def inspect(p: Probe, label: str, groups: list[str], **filters: Any) -> None:
    p.call("DescribeGroups", label, groups=groups)
    listed = p.wire.call("ListGroups", p.version("ListGroups"), **filters)
    listed.groups = [group for group in listed.groups if group.group_id in groups]
    p.record("ListGroups", label, listed)


def names(p: Probe) -> None:
    topic, groups = p.topic("names"), [p.prefix + name for name in ODD_IDS] + ["", ".", ".."]
    for number, group in enumerate(groups):
        p.call("FindCoordinator", f"name-{number}", key=group, coordinator_keys=[group])
        commit(p, f"name-{number}", group, topic, {0: number})
    for number, group in enumerate(groups):
        committed(p, f"name-{number}", group, topic)
    inspect(p, "memberless", groups)
    p.call("DeleteGroups", "names", groups_names=groups)
    inspect(p, "deleted", groups)
    p.call("DeleteGroups", "deleted", groups_names=groups[:1] * 2)
    long = p.prefix + "g" * 300
    commit(p, "long-id", long, topic, {0: 5})
    committed(p, "long-id", long, topic)
    inspect(p, "memberless-long-id", [long])
    commit(p, "full-name", p.prefix + "a/b/c", topic, {0: 0})


def offsets(p: Probe) -> None:
    topic, kept, group = p.topic("offsets", 4), p.topic("kept"), p.prefix + "offsets"
    committed(p, "no-group", group, topic)
    delete_offsets(p, "no-group", group, topic, [0])
    commit(p, "no-group", group, topic, {0: 1}, member_id="stranger", generation_id_or_member_epoch=1)
    commit(p, "kept", group, kept, {0: 1})
    for step in range(12):
        chosen, label = p.random.sample(range(5), p.random.randint(1, 5)), f"step-{step}"
        if p.random.random() < 0.25:
            delete_offsets(p, label, group, topic, chosen)
        else:
            values = {index: p.random.choice([-2, -1, 0, 7, 2**63 - 1]) for index in chosen}
            commit(p, label, group, topic, values, p.random.choice(["", "größe", "m" * 4096, "m" * 4097]))
        committed(p, label, group, p.random.choice([topic, None]))
    for name in ("missing", "a b"):
        commit(p, name, group, name, {0: 1})
        committed(p, name, group, name)
        delete_offsets(p, name, group, name, [0])


def committed_epochs(p: Probe) -> None:
    topic, group = p.topic("committed-epochs"), p.prefix + "epochs"
    epoch = p.epochs[topic, 0]
    for label, value in {"current-epoch": epoch, "no-epoch": -1, "future-epoch": epoch + 1}.items():
        partitions = [{"partition_index": 0, "committed_offset": 0, "committed_leader_epoch": value}]
        p.call("OffsetCommit", label, group_id=group, topics=[{"name": topic, "partitions": partitions}])
        committed(p, label, group, topic)


class Member:
    """A consumer. Its id is recorded as its name."""

    def __init__(self, p: Probe, wire: Wire, name: str, group: str, topic: str, instance: str | None = None) -> None:
        self.p, self.wire, self.name, self.generation = p, wire, name, -1
        self.ids: Fields = {"group_id": group, "member_id": "", "group_instance_id": instance}
        self.subscription = struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + struct.pack(">i", -1)

    def start_join(self, label: str, **changes: Any) -> Callable[[], Any]:
        """Returns a function that waits for the response."""
        fields: Fields = {"session_timeout_ms": 60_000, "rebalance_timeout_ms": 60_000, "protocol_type": "consumer"}
        fields["protocols"] = [{"name": "range", "metadata": self.subscription}]
        request = self.wire.send("JoinGroup", self.p.version("JoinGroup"), **fields | self.ids | changes)

        def finish() -> Any:
            response = self.wire.receive(*request)
            if not changes:
                self.ids["member_id"], self.generation = response.member_id, response.generation_id
                self.p.aliases[response.member_id] = self.name
            return self.p.record("JoinGroup", label, response)

        return finish

    def request_id(self) -> None:
        if self.p.version("JoinGroup") >= 4:
            self.start_join(f"id-of-{self.name}")()

    def sync(self, label: str, members: list[Member], **changes: Any) -> None:
        assignments = [{"member_id": one.ids["member_id"], "assignment": one.name.encode()} for one in members]
        fields = {"generation_id": self.generation, "protocol_type": "consumer", "protocol_name": "range"}
        self.p.call("SyncGroup", label, self.wire, assignments=assignments, **self.ids | fields | changes)

    def act(self, label: str, topic: str, behind: int = 0, **changes: Any) -> None:
        """Sends a heartbeat and a commit."""
        ids, generation = self.ids | changes, self.generation - behind
        self.p.call("Heartbeat", label, self.wire, generation_id=generation, **ids)
        commit(self.p, label, ids.pop("group_id"), topic, {0: 1}, generation_id_or_member_epoch=generation, **ids)

    def leave(self, label: str, **changes: Any) -> None:
        ids = self.ids | changes
        self.p.call("LeaveGroup", label, group_id=ids.pop("group_id"), member_id=ids["member_id"], members=[ids])


def rebalance(p: Probe) -> None:
    topic, group = p.topic("members"), p.prefix + "members " + p.random.choice(ODD_IDS[:-1])
    with Wire(p.address) as other:
        ann, bob = Member(p, p.wire, "ann", group, topic), Member(p, other, "bob", group, topic)
        invalid: Fields = {"group_id": "", "session_timeout_ms": 1, "member_id": "stranger"}
        for name, value in (invalid | {"protocols": [], "protocol_type": ""}).items():
            ann.start_join(f"invalid-{name}", **{name: value})()
        ann.leave("no-group", member_id="stranger")
        ann.request_id()
        ann.start_join("first")()
        inspect(p, "rebalancing-first", [group])
        ann.act("unassigned", topic)
        ann.sync("first", [ann])
        ann.sync("protocol", [], protocol_name="other")
        ann.sync("generation", [], generation_id=9)
        ann.sync("stranger", [], member_id="stranger")
        ann.act("stable", topic)
        ann.act("stranger", topic, member_id="stranger")
        ann.act("no-generation", topic, behind=2)
        commit(p, "outsider", group, topic, {0: -2})
        delete_offsets(p, "subscribed", group, topic, [0])
        p.call("DeleteGroups", "live", groups_names=[group])
        p.call("DescribeGroups", "operations", groups=[group], include_authorized_operations=True)
        inspect(p, "stable", [group], states_filter=["stable"], types_filter=["Classic"])
        inspect(p, "filtered", [group], states_filter=["Empty"])

        bob.request_id()
        bob.start_join("inconsistent", protocol_type="connect")()
        joined = bob.start_join("follower")
        until(lambda: p.wire.heartbeat(group, ann.ids["member_id"], ann.generation) == REBALANCE_IN_PROGRESS)
        inspect(p, "rebalancing-again", [group])
        ann.act("joining", topic)
        ann.sync("joining", [])
        rejoined = ann.start_join("leader")
        joined()
        rejoined()
        ann.act("behind-unassigned", topic, behind=1)
        ann.sync("leader", [ann, bob])
        bob.sync("follower", [])
        bob.start_join("unchanged")()
        ann.act("behind", topic, behind=1)
        inspect(p, "two", [group])
        bob.leave("follower")
        bob.leave("again")
        ann.act("deserted", topic)
        ann.leave("leader")
        until(lambda: p.wire.describe_group(group).group_state == "Empty")
        inspect(p, "left", [group])


def static_members(p: Probe) -> None:
    if p.version("JoinGroup") < 5:
        return
    topic, group = p.topic("static"), p.prefix + "static"
    old, new = (Member(p, p.wire, name, group, topic, "host-1") for name in ("old", "new"))
    old.start_join("static")()
    old.sync("static", [old])
    new.start_join("restarted")()
    new.sync("restarted", [])
    inspect(p, "static", [group])
    old.act("fenced", topic)
    old.sync("fenced", [])
    old.leave("fenced")
    old.start_join("fenced")()
    new.leave("unknown-instance", member_id="", group_instance_id="host-2")
    new.leave("instance", member_id="")


def consumer_protocol(p: Probe) -> None:
    """Each server chooses its own epochs and heartbeat intervals."""
    group, topic = p.prefix + "consumers", p.topic("consumed", 2)

    def beat(label: str, member: str, epoch: int, **fields: Any) -> int:
        version = p.version("ConsumerGroupHeartbeat")
        response = heartbeat(p.wire, group, member, epoch, version, **fields)
        compared = {name: response[name] for name in ("error_code", "member_id")}
        compared["assignment"] = response["assignment"] and list(response["assignment"].values())
        p.results.append((f"{p.prefix}v{version} ConsumerGroupHeartbeat.{label}", compared))
        return int(response["epoch"])

    def described(label: str) -> None:
        version = p.version("ConsumerGroupDescribe")
        response = describe(p.wire, group, version)
        compared = {name: response[name] for name in ("error_code", "state", "assignor")}
        compared["members"] = [member | {"epoch": member["epoch"] > 0, "host": ""} for member in response["members"]]
        p.results.append((f"{p.prefix}v{version} ConsumerGroupDescribe.{label}", compared))

    described("missing")
    epoch = beat("join", "a", 0, instance="host", topics=[topic], assignor="range")
    beat("unchanged", "a", epoch)
    described("stable")
    beat("future-epoch", "a", epoch + 9)
    beat("unknown", "b", epoch)
    beat("unknown-assignor", "b", 0, topics=[topic], assignor="sticky")
    beat("unreleased", "b", 0, instance="host", topics=[topic])
    beat("suspend", "a", -2, instance="host")
    beat("succeed", "b", 0, instance="host", topics=[topic], assignor="range")
    beat("replaced", "a", epoch, instance="host")
    beat("leave", "b", -1, instance="host")
