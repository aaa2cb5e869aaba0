"""The objects that a login may affect, and how an administrator observes and repairs them.

Every message and value is a secret that names its place, so whatever a login receives shows what it has read.
"""

from kafka.partitioner.default import murmur2
from kafka.record.default_records import DefaultRecordBatchBuilder

from harness.peer import Endpoint, Peer
from support.waiting import until
from support.wire import batch

from .native import Message, Native, Refused

STREAM, QUEUE, CACHE = 0, 1, 2
# `jobs` also retains a settled message, `private` is exclusive, and `dead` has a dead letter of `jobs`.
TOPICS = {"events": STREAM, "mirror": STREAM, "jobs": QUEUE, "private": QUEUE, "dead": QUEUE, "cache": CACHE}
# Every login may do anything with this queue, and with the exchange that is bound to it.
OWN, OWN_EXCHANGE = "own", "own-exchange"
# The exchange of `jobs`, a work group of `events` and `jobs`, a consumer group of `events`, and an unused name.
EXCHANGE, WORK_GROUP, CONSUMER_GROUP, FRESH = "news", "billing", "readers", "fresh"
EXCHANGES, BINDINGS, POLICIES = 0, 1, 3
PUT = 1


def secret(place):
    return f"secret<{place}>".encode()


def dead_letter():
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1 << 20)
    origin = [("lockgate-dead-topic", b"default/default/jobs"), ("lockgate-dead-group", b"default")]
    builder.append(0, None, None, secret("dead"), origin)
    return bytes(builder.build())


def short(name):
    return name.decode().removeprefix("default/default/")


def causes(kind, name, *rest):
    """The facts whose change also changes this one, which is then no effect of its own."""
    others = {
        "bind": {("topic", *rest), ("exchange", name)},
        "commit": {("topic", "events"), ("delete group", name)},
        # A group without members ends with the offsets of its last topic.
        "delete group": {("topic", "events")},
        # The other groups pass over a redriven message.
        "drop": {("write", name)},
    }
    return ({("topic", name), ("work group", name, *rest)} | others.get(kind, set())) - {(kind, name, *rest)}


class World:
    def __init__(self, cluster):
        self.cluster, self.ids = cluster, {}
        first = cluster.nodes[1]
        self.admin = Native(first.address, first.key)
        # In a cluster, the exclusive queue belongs to another broker's connection.
        self.owner = Peer(Endpoint(cluster.nodes.get(2, first).address, "$key", first.key))
        self.channel = self.owner.channel(confirm=True)
        self.admin.call("OpenGroups")
        self.sync()
        [groups] = self.admin.call("Topology", topics=["__groups"])["topics"]
        partition = (murmur2(f"default/default/{CONSUMER_GROUP}".encode()) & 0x7FFFFFFF) % len(groups["partitions"])
        self.coordinator = {"topic_id": groups.topic_id, "partition": partition, "group": CONSUMER_GROUP}
        self.repair({*TOPICS, OWN})

    def close(self):
        self.owner.socket.close()
        self.admin.close()

    def sync(self):
        if len(self.cluster.nodes) > 1:
            self.cluster.sync()

    def list_topics(self):
        return {short(topic.name): topic for topic in self.admin.call("ListTopics")["topics"]}

    def repair(self, damaged):
        """Creates these topics again, restores the definitions, and takes the result as the state to compare with."""
        call = self.admin.call
        for policy in call("ListAmqp", listing=POLICIES)["policies"]:
            call("ChangeAmqp", delete_policy={"name": policy.name, "is_operator": policy.is_operator})
        existing = self.list_topics()
        for name in existing.keys() & damaged:
            call("DeleteTopic", name=name)
        self.sync()
        for name in sorted(damaged & {*TOPICS, OWN}):
            self.create(name)
        call("ChangeAmqp", delete_exchange={"name": FRESH})
        call("ChangeAmqp", unbind={"source": EXCHANGE, "destination": OWN})
        call("ChangeAmqp", unbind={"source": OWN_EXCHANGE, "destination": "jobs"})
        for exchange, queue in [(EXCHANGE, "jobs"), (OWN_EXCHANGE, OWN)]:
            call("ChangeAmqp", declare_exchange={"name": exchange, "kind": "fanout", "durable": True})
            call("ChangeAmqp", bind={"source": exchange, "destination": queue})
        if damaged & {"events", CONSUMER_GROUP}:
            call("CommitOffsets", **self.coordinator, offsets=[{"topic_id": self.ids["events"]}])
        self.state = self.observe()

    def create(self, name):
        call, kind = self.admin.call, TOPICS.get(name, QUEUE)
        if kind == QUEUE:
            self.channel.declare(name, **{"exclusive" if name == "private" else "durable": True})
        else:
            call("CreateTopic", name=name, kind=kind, partitions=1, settings={name: "id"} if name == "mirror" else {})
        self.sync()
        topic_id = self.ids[name] = self.list_topics()[name].topic_id
        if name in ("events", "jobs"):
            call("ChangeWorkGroup", topic=name, group=WORK_GROUP, create=True)
            self.sync()
        if name == "jobs":
            self.channel.put(name, secret("jobs.settled"))
            call("Discard", topic_id=topic_id, offsets=[0])
        if name == "events":
            call("Publish", batch([secret(name)]), topic_id=topic_id, partitioning_version=1)
        elif name == "cache":
            operation = {"action": PUT, "key": "key", "value": secret(name)}
            call("Cache", topic_id=topic_id, ops=[operation], writer={"id": topic_id, "sequence": 1})
        elif name == "dead":
            call("Publish", dead_letter(), topic_id=topic_id, partitioning_version=1)
        elif name in ("jobs", "private"):
            self.channel.put(name, secret(name))

    def observe(self):
        """The broker's state. Each fact is named after the effect that changes it."""
        self.sync()
        call, facts = self.admin.call, {}
        for name, topic in self.list_topics().items():
            facts["topic", name] = topic.topic_id
            if name in TOPICS or name == OWN:
                facts |= self.observe_topic(name, topic)
        for exchange in call("ListAmqp", listing=EXCHANGES)["exchanges"]:
            facts["exchange", exchange.name.decode()] = True
        for binding in call("ListAmqp", listing=BINDINGS)["bindings"]:
            facts["bind", binding.source.decode(), binding.destination.decode()] = True
        for policy in call("ListAmqp", listing=POLICIES)["policies"]:
            facts["operator policy" if policy.is_operator else "policy", "*"] = True
        try:
            facts["commit", CONSUMER_GROUP] = [
                one.offset for one in call("DescribeGroup", **self.coordinator)["offsets"]
            ]
        except Refused:
            facts["delete group", CONSUMER_GROUP] = True
        return facts

    def observe_topic(self, name, topic):
        call, at = self.admin.call, {"topic_id": topic.topic_id}
        described = call("DescribeTopic", name=name)
        first = Message("PartitionDescription", described.raw("partitions")[0])
        facts = {("configure", name): described.raw("settings"), ("expand", name): topic.partitions}
        if topic.kind == CACHE:
            [entry] = call("Cache", **at, ops=[{"key": "key"}])["results"]
            return facts | {("write", name): (entry.version, entry.expires_ms)}
        facts["write", name] = first.high_watermark
        if topic.kind == STREAM:
            facts["truncate", name] = first.earliest_offset
        for group in call("ListWorkGroups", topic=name)["groups"] if name != "mirror" else []:
            work, place = call("DescribeWork", **at, group=group.name), (name, group.name.decode())
            facts["work group", *place] = True
            facts["change work group", *place] = (group.paused, group.raw("overridden"))
            facts["take", *place] = (work.leased, work.acked)
            facts["drop", *place] = work.high_watermark - work.ready - work.delayed - work.leased - work.acked
        return facts

    def effects(self):
        """What has happened since the last repair."""
        before, after = self.state, self.observe()
        changed = {fact for fact in before.keys() | after.keys() if before.get(fact) != after.get(fact)}
        effects = set()
        for fact in changed:
            (kind, name, *rest), verb = fact, "delete" if fact in before else "create"
            if changed & causes(*fact):
                continue
            if kind in ("topic", "exchange"):
                effects.add((verb, name))
            else:
                effects.add((f"{verb} {kind}" if kind == "work group" else kind, name, *rest))
        for name in ("events", "jobs"):
            if (drops := {("drop", name, group) for group in ("default", WORK_GROUP)}) <= effects:
                effects = effects - drops | {("truncate", name)}
        return effects

    def await_empty(self, name, group="default"):
        def is_empty():
            work = self.admin.call("DescribeWork", topic_id=self.ids[name], group=group)
            # A message counts as leased until its removal is committed.
            return work.ready + work.dead + work.leased == 0

        until(is_empty)

    def await_deleted(self, name):
        until(lambda: name not in self.list_topics())
