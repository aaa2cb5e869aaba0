"""The ways to read, remove or create something, in every protocol and through settings."""

import struct
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from itertools import product

from pika.spec import Exchange, Queue

from support import consumer_protocol
from support.consumer_protocol import NO_TAGS, NULL, array, string
from support.waiting import until
from support.wire import batch

from .native import Refused
from .world import CONSUMER_GROUP, EXCHANGE, FRESH, OWN, OWN_EXCHANGE, PUT, QUEUE, WORK_GROUP, secret

NAMESPACE = "/v1/tenants/default/namespaces/default"
SHARE_HEARTBEAT, SHARE_FETCH = 76, 78
KAFKA_TOPIC = 2
LOGS = [{"topic": topic} for topic in ("events", "jobs", "private")]
QUEUES = [{"topic": topic} for topic in ("jobs", "private")]
GROUPS = [{"topic": topic, "group": group} for topic, group in product(("events", "jobs"), ("default", WORK_GROUP))]
GROUPS += [{"topic": "private", "group": "default"}]
NEW_GROUPS = [{"topic": topic, "group": FRESH} for topic in ("events", "jobs", "private")]
JOBS, EVENTS, CACHE = ([{"topic": topic}] for topic in ("jobs", "events", "cache"))
READ, WRITE, DELETE, CONFIGURE = (f"{one}:topic:{{topic}}" for one in ("read", "write", "delete", "configure"))
WORK, MANAGE, CREATE = f"{READ} read:group:{{group}}", "manage:topic:{topic}", f"create:topic:{FRESH}"
AMQP_READ, AMQP_WRITE, AMQP_CONFIGURE = (f"{one}:amqp:default/default/.*" for one in ("read", "write", "configure"))
POLICYMAKER = "assume:tag:policymaker read:amqp:default/default/"
TO_OWN = {"dead-letter-exchange": OWN_EXCHANGE, "message-ttl": 0}


@dataclass(frozen=True)
class Route:
    name: str
    # The grants with which it must have an effect, unless it `is_locked` out by the exclusive queue.
    needs: tuple
    is_locked: bool
    run: Callable


ROUTES = []


def route(needs, variants=({},)):
    """Registers a function once for each set of arguments."""

    def register(function):
        for arguments in variants:
            name = " ".join([function.__name__, *map(str, arguments.values())])
            grants, is_locked = needs.format(**arguments).split(), arguments.get("topic") == "private"
            ROUTES.append(Route(name, tuple(grants), is_locked, lambda login, own=arguments: function(login, **own)))
        return function

    return register


def request(login, operation, topic, payload=b"", /, **fields):
    return login.native.call(operation, payload, topic_id=login.world.ids[topic], **fields)


def lease(login, topic, group="default", **fields):
    return request(login, "Lease", topic, group=group, member=1, max_messages=9, **fields)


def read_own(login):
    until(lambda: lease(login, OWN, max_wait_ms=1000).leases)


def accepted(result):
    if result.error_code:
        raise Refused(result)


@route(READ, LOGS)
def native_fetch(login, topic):
    request(login, "Fetch", topic)


@route(READ, LOGS)
def native_search(login, topic):
    request(login, "Search", topic, query={"contains": "secret"})


@route(READ, LOGS)
def native_subscribe(login, topic):
    request(login, "Subscribe", topic, subscription_id=1, start={"earliest": True}, credit_bytes=1 << 20)
    while b"secret<" not in login.received:
        login.native.read_frame()
    login.native.call("Unsubscribe", subscription_id=1)


@route(WORK, GROUPS)
def native_lease(login, topic, group):
    lease(login, topic, group)


@route(WORK, GROUPS)
def native_work(login, topic, group):
    subscription = login.native.requests + 1
    request(login, "Subscribe", topic, subscription_id=subscription, work={"group": group, "member": 2, "prefetch": 9})
    while b"secret<" not in login.received:
        login.native.read_frame()


@route(WORK, GROUPS)
def native_cancel(login, topic, group):
    request(login, "Discard", topic, group=group, offsets=[0, 1])


@route(MANAGE, GROUPS)
def native_purge_group(login, topic, group):
    request(login, "Discard", topic, group=group, all=True)


@route(WORK, NEW_GROUPS)
def native_create_group(login, topic, group):
    login.native.call("ChangeWorkGroup", topic=topic, group=group, create=True)


@route(MANAGE, GROUPS[1::2])
def native_delete_group(login, topic, group):
    login.native.call("ChangeWorkGroup", topic=topic, group=group, delete=True)


@route(DELETE, LOGS)
def native_purge(login, topic):
    request(login, "Purge", topic)


@route(DELETE, JOBS + CACHE)
def native_delete(login, topic):
    login.native.call("DeleteTopic", name=topic)


@route(CREATE)
def native_create(login):
    login.native.call("CreateTopic", name=FRESH, partitions=1)


@route(WRITE, JOBS)
def native_publish(login, topic):
    request(login, "Publish", topic, batch([b"new"]), partitioning_version=1)


@route(f"{WRITE} {CONFIGURE}", [{"topic": "mirror"}])
def native_append_to_mirror(login, topic):
    request(login, "AppendMirror", topic, batch([b"new"]), end_offset=1)


@route(f"{AMQP_READ} write:topic:jobs")
def native_redrive(login):
    request(login, "Redrive", "dead", offsets=[0], source_topic_id=login.world.ids["jobs"])


@route(f"{READ} {WRITE}", CACHE)
def native_swap(login, topic):
    operation = {"action": PUT, "key": "key", "value": "new", "return_value": True}
    request(login, "Cache", topic, ops=[operation], writer={"id": uuid.uuid4().int >> 64, "sequence": 1})


@route(f"{CONFIGURE} {READ}", QUEUES)
def dead_letter_topic(login, topic):
    login.native.call("AlterTopic", name=topic, set={"dead_letter": OWN, "message_ttl_ms": "0"})
    drain_into_own(login, topic)


@route(f"{CONFIGURE} {READ} write:topic:*", QUEUES)
def dead_letter_exchange(login, topic):
    login.native.call("AlterTopic", name=topic, set={"dead_letter_exchange": OWN_EXCHANGE, "message_ttl_ms": "0"})
    drain_into_own(login, topic)


def drain_into_own(login, topic, groups=("default", WORK_GROUP)):
    for group in groups[: 1 if topic == "private" else None]:
        login.world.await_empty(topic, group)
    read_own(login)


@route(f"{MANAGE} {READ}", GROUPS[1:])
def group_dead_letter_topic(login, topic, group):
    login.native.call("ChangeWorkGroup", topic=topic, group=group, set={"dead_letter": OWN, "message_ttl_ms": "0"})
    drain_into_own(login, topic, [group])


@route(f"{CREATE} read:topic:{FRESH}")
def new_queue_with_dead_letter_topic(login):
    login.native.call("CreateTopic", name=FRESH, kind=QUEUE, settings={"dead_letter": OWN, "message_ttl_ms": "0"})
    intercept(login)


@route(f"{AMQP_CONFIGURE} {AMQP_READ}")
def new_queue_with_dead_letter_exchange(login):
    with login.channel() as channel:
        channel.declare(FRESH, {f"x-{key}": value for key, value in TO_OWN.items()})
    intercept(login)


def intercept(login, exchange="", place=FRESH):
    """Reads what somebody else publishes next."""
    login.world.sync()
    login.world.channel.put(FRESH, secret(place), exchange)
    read_own(login)


@route(f"manage:topic:{FRESH}")
def alternate_exchange(login):
    with login.channel() as channel:
        channel.call(Exchange.Declare(exchange=FRESH, arguments={"alternate-exchange": OWN_EXCHANGE}))
    intercept(login, FRESH, f"{FRESH}.exchange")


@route(CONFIGURE, [{"topic": "jobs", "setting": setting} for setting in ("message_ttl_ms", "max_ready_messages")])
def expire_messages(login, topic, setting):
    login.native.call("AlterTopic", name=topic, set={setting: "0"})
    for group in ("default", WORK_GROUP):
        login.world.await_empty(topic, group)


@route(f"{CONFIGURE} {DELETE}", JOBS)
def expire_queue(login, topic):
    login.native.call("AlterTopic", name=topic, set={"idle_expiry_ms": "1"})
    login.world.await_deleted(topic)


def set_policy(login, kind, definition):
    login.http("PUT", f"/api/{kind}/%2F/policy", {"pattern": "^jobs$", "definition": definition})


@route(POLICYMAKER)
def dead_letter_policy(login):
    set_policy(login, "policies", {"dead-letter-exchange": OWN_EXCHANGE, "max-length": 0})
    drain_into_own(login, "jobs")


@route(POLICYMAKER)
def expiry_policy(login):
    set_policy(login, "policies", {"expires": 1})
    login.world.await_deleted("jobs")


@route("manage:cluster:*")
def operator_policy(login):
    set_policy(login, "operator-policies", {"max-length": 1000})


@route(READ, LOGS)
def http_fetch(login, topic):
    login.http("GET", f"{NAMESPACE}/topics/{topic}/records?from=earliest")


@route(WORK, GROUPS)
def http_peek(login, topic, group):
    login.http("GET", f"{NAMESPACE}/topics/{topic}/groups/{group}/messages")


@route(WORK, GROUPS)
def http_lease(login, topic, group):
    login.http("POST", f"{NAMESPACE}/topics/{topic}/groups/{group}/lease", {"max_messages": 9})


@route(READ, [{"topic": "dead"}])
def http_peek_dead_letters(login, topic):
    login.http("GET", f"{NAMESPACE}/topics/{topic}/groups/default/messages")


@route(READ, CACHE)
def http_get(login, topic):
    login.http("GET", f"{NAMESPACE}/topics/{topic}/cache/entry?key=key")


@route(WRITE, CACHE)
def http_delete_key(login, topic):
    login.http("DELETE", f"{NAMESPACE}/topics/{topic}/cache/entry?key=key")


@route(f"publish:exchange:{EXCHANGE}")
def http_publish_to_exchange(login):
    login.http("POST", f"{NAMESPACE}/amqp/publish", {"exchange": EXCHANGE, "value": "new"})


@route(AMQP_CONFIGURE, QUEUES)
def http_delete_queue(login, topic):
    login.http("DELETE", f"{NAMESPACE}/amqp/queues/{topic}")


@route(f"{READ} read:group:{CONSUMER_GROUP}", EVENTS)
def http_reset_group(login, topic):
    login.http("POST", f"{NAMESPACE}/groups/{CONSUMER_GROUP}/reset", {"to": "latest", "topics": [topic]})


@route(AMQP_READ, QUEUES)
def management_get(login, topic):
    login.http("POST", f"/api/queues/%2F/{topic}/get", {"count": 9, "ackmode": "ack_requeue_false", "encoding": "auto"})


@route(AMQP_READ, QUEUES)
def management_purge(login, topic):
    login.http("DELETE", f"/api/queues/%2F/{topic}/contents")


@route(AMQP_CONFIGURE, QUEUES)
def management_delete(login, topic):
    login.http("DELETE", f"/api/queues/%2F/{topic}")


@route(AMQP_WRITE)
def management_publish(login):
    message = {"routing_key": "jobs", "payload": "new", "payload_encoding": "string", "properties": {}}
    login.http("POST", "/api/exchanges/%2F/amq.default/publish", message)


@route(AMQP_CONFIGURE)
def management_import(login):
    login.http("POST", "/api/definitions/%2F", {"queues": [{"name": FRESH, "durable": True}]})


@route(AMQP_READ, QUEUES)
def amqp_get(login, topic):
    with login.channel() as channel:
        login.received += channel.get(topic).body
    until(lambda: login.world.admin.call("DescribeWork", topic_id=login.world.ids[topic]).acked)


@route(AMQP_READ, QUEUES)
def amqp_consume(login, topic):
    with login.channel() as channel:
        channel.consume(topic, no_ack=True)
        login.received += channel.event().body
    until(lambda: login.world.admin.call("DescribeWork", topic_id=login.world.ids[topic]).acked)


@route(AMQP_READ, QUEUES)
def amqp_purge(login, topic):
    with login.channel() as channel:
        channel.call(Queue.Purge(queue=topic))


@route(AMQP_CONFIGURE, QUEUES)
def amqp_delete(login, topic):
    with login.channel() as channel:
        channel.call(Queue.Delete(queue=topic))


@route(AMQP_CONFIGURE)
def amqp_delete_exchange(login):
    with login.channel() as channel:
        channel.call(Exchange.Delete(exchange=EXCHANGE))


@route(CREATE, [{"flag": flag} for flag in ("durable", "exclusive", "auto_delete")])
def amqp_declare(login, flag):
    with login.channel() as channel:
        channel.declare(FRESH, **{flag: True})


@route("read:topic:amq.gen-*")
def amqp_declare_server_named(login):
    with login.channel() as channel:
        channel.declare(exclusive=True)


@route(AMQP_WRITE, [{"exchange": ""}, {"exchange": EXCHANGE}])
def amqp_publish(login, exchange):
    with login.channel() as channel:
        channel.put("jobs", b"new", exchange)


@route(AMQP_READ)
def amqp_bind_own_queue(login):
    with login.channel() as channel:
        channel.bind(OWN, EXCHANGE)


@route(AMQP_WRITE)
def amqp_bind_own_exchange(login):
    with login.channel() as channel:
        channel.bind("jobs", OWN_EXCHANGE)


@route(f"{AMQP_READ} {AMQP_WRITE}")
def amqp_unbind(login):
    with login.channel() as channel:
        channel.call(Queue.Unbind(queue="jobs", exchange=EXCHANGE, routing_key=""))


@route(READ, LOGS)
def kafka_fetch(login, topic):
    accepted(login.kafka.fetch(topic))


@route(WORK, [one for one in GROUPS if one != {"topic": "jobs", "group": "default"}] + NEW_GROUPS[:1])
def kafka_share_fetch(login, topic, group):
    wire, member = login.kafka, string(group) + string("A" * 22)
    join = member + struct.pack(">i", 0) + NULL + array([topic], string)
    if code := consumer_protocol.call(wire, SHARE_HEARTBEAT, 1, join).number("h"):
        raise Refused(code)
    described = wire.topic(topic)
    accepted(described)
    partitions = array([0], lambda index: struct.pack(">i", index) + array([], bytes) + NO_TAGS)
    topics = array([described.topic_id], lambda topic_id: topic_id.bytes + partitions + NO_TAGS)
    # The epoch, the longest wait, and the limits on bytes and records.
    limits = struct.pack(">6i", 0, 0 if group == FRESH else 10_000, 1, 1 << 20, 9, 9)
    consumer_protocol.call(wire, SHARE_FETCH, 1, member + limits + topics + array([], bytes))


@route(WRITE, EVENTS + JOBS)
def kafka_produce(login, topic):
    accepted(login.kafka.produce(topic, batch([b"new"])))


@route(DELETE, EVENTS)
def kafka_delete_records(login, topic):
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": -1}]}]
    accepted(login.kafka.call("DeleteRecords", topics=topics, timeout_ms=30_000).topics[0].partitions[0])


@route(DELETE, EVENTS)
def kafka_delete(login, topic):
    accepted(login.kafka.call("DeleteTopics", topics=[{"name": topic}], timeout_ms=30_000).responses[0])


@route("create:kafka:*")
def kafka_create(login):
    topics = [{"name": FRESH, "num_partitions": 1, "replication_factor": -1}]
    accepted(login.kafka.call("CreateTopics", topics=topics, timeout_ms=30_000).topics[0])


@route(CREATE)
def kafka_auto_create(login):
    if (described := login.kafka.topic(FRESH, create=True)).error_code != 5:  # LEADER_NOT_AVAILABLE
        accepted(described)


@route("alter:topic:{topic}", EVENTS)
def kafka_add_partitions(login, topic):
    topics = [{"name": topic, "count": 2, "assignments": None}]
    accepted(login.kafka.call("CreatePartitions", topics=topics, timeout_ms=30_000).results[0])


@route(CONFIGURE, EVENTS)
def kafka_shorten_retention(login, topic):
    configs = [{"name": "retention.ms", "config_operation": 0, "value": "3600000"}]
    resources = [{"resource_type": KAFKA_TOPIC, "resource_name": topic, "configs": configs}]
    accepted(login.kafka.call("IncrementalAlterConfigs", resources=resources).responses[0])


@route(f"{READ} read:group:{CONSUMER_GROUP}", EVENTS)
def kafka_commit(login, topic):
    if code := login.kafka.commit(CONSUMER_GROUP, topic, 1):
        raise Refused(code)


@route(f"delete:group:{CONSUMER_GROUP}")
def kafka_delete_group(login):
    accepted(login.kafka.call("DeleteGroups", groups_names=[CONSUMER_GROUP]).results[0])


def commands(*lines):
    return [{"topic": "cache", "line": line} for line in lines]


@route(READ, commands("GET key", "GETRANGE key 0 -1", "EVAL_RO return(redis.call('GET',KEYS[1])) 1 key"))
@route(WRITE, commands("SET key new", "DEL key", "EXPIRE key 3600"))
@route(f"{READ} {WRITE}", commands("GETDEL key", "SET key new GET", "RENAME key other", "FLUSHALL"))
@route(f"{READ} {WRITE}", commands("EVAL return(redis.call('GETDEL',KEYS[1])) 1 key"))
def redis(login, topic, line):
    login.redis(*line.split())
