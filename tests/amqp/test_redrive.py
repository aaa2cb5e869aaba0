"""Reading and redriving the dead letters behind an exchange, with the CLI and over HTTP."""

import json
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from pika.spec import Basic, Exchange

from harness.peer import Endpoint, Peer
from support.waiting import PATIENCE, unique, until


@pytest.fixture
def channel(single):
    with Peer(Endpoint(single.address)) as peer:
        yield peer.channel(confirm=True)


@pytest.fixture
def dead(channel):
    return channel.declare(unique("dead/let ters"))


def call(cluster, method, path, body=None):
    node = cluster.nodes[1]
    headers = {"Authorization": f"Bearer {node.key}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(node.url + path, data, headers, method=method), timeout=PATIENCE) as response:
        return json.loads(response.read() or "null")


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def exchange_to(channel, *queues, kind="fanout"):
    name = unique("exchange")
    channel.call(Exchange.Declare(exchange=name, type=kind))
    for queue in queues:
        channel.bind(queue, name)
    return name


def reject(channel, queue):
    channel.send(Basic.Reject(until(lambda: channel.get(queue, no_ack=False)).method.delivery_tag, requeue=False))


def wait_ready(channel, count, *queues):
    until(lambda: all(channel.inspect(queue)[0] == count for queue in queues))


def redrive(cluster, *arguments):
    return cluster.json("queue", "redrive", *arguments)["redriven"]


def test_the_cli_shows_properties_and_deaths_as_text(single, channel, dead, queue):
    source = channel.declare(unique("mail:high"), dead_letters_to(dead))
    channel.put(source, b"job", message_id="größe", headers={"tries": 3})
    reject(channel, source)
    wait_ready(channel, 1, dead)
    letter = single.json("queue", "peek", dead)
    assert letter["amqp"]["properties"]["message_id"] == "größe"
    assert [(death["queue"], death["reason"]) for death in letter["amqp"]["deaths"]] == [(source, "rejected")]
    for text in single.cli("consume", dead, "-f", "%h"), single.cli("queue", "work", dead, "--max", 1, "--", "env"):
        assert '"tries":3' in text
        assert f'"queue":"{source}"' in text
    single.cli("queue", "put", queue, "--format", "json", stdin=json.dumps(letter))
    assert channel.get(queue).properties.headers["tries"] == 3


def test_a_letter_returns_only_to_its_queue_with_its_route(single, channel, dead):
    sources = [channel.declare(unique("mail:high"), dead_letters_to(dead)) for _ in range(2)]
    exchange = exchange_to(channel, *sources)
    channel.put("order.created", b"job", exchange, headers={"tries": 3})
    for source in sources:
        reject(channel, source)
    wait_ready(channel, 2, dead)
    for named, source in (sources[0], sources[0]), (dead, sources[1]):
        assert redrive(single, named) == 1
        message = channel.get(source)
        assert (message.method.exchange, message.method.routing_key) == (exchange, "order.created")
        assert message.properties.headers == {"tries": 3}
        assert [channel.get(one) for one in sources] == [None, None]


def test_redrive_follows_policies_and_further_exchanges(single, channel, dead, queue):
    first, alternate = exchange_to(channel, kind="direct"), exchange_to(channel)
    channel.call(Exchange.Bind(destination=exchange_to(channel, dead), source=alternate))
    for name, definition in (queue, {"dead-letter-exchange": first}), (first, {"alternate-exchange": alternate}):
        call(single, "PUT", f"/api/policies/%2F/{name}", {"pattern": f"^{name}$", "definition": definition})
    channel.put(queue, b"job")
    reject(channel, queue)
    wait_ready(channel, 1, dead)
    assert redrive(single, queue) == 1
    assert channel.drain(queue) == [b"job"]
    for name in queue, first:
        call(single, "DELETE", f"/api/policies/%2F/{name}")


def test_a_second_queue_keeps_its_copies(single, channel, dead, queue):
    arguments = {"x-dead-letter-exchange": exchange_to(channel, dead, queue), "x-lockgate-dedup-window-ms": 0}
    source = channel.declare(unique("source"), arguments)
    for body in b"0", b"1", b"2", b"3":
        channel.put(source, body)
        reject(channel, source)
    wait_ready(channel, 4, dead, queue)
    path = f"/v1/tenants/default/namespaces/default/topics/{source}/dead-letters"
    letters = call(single, "GET", path)["items"]
    assert len(letters) == 4
    chosen = {name: letters[1][name] for name in ("topic", "partition", "offset")}
    assert call(single, "POST", f"{path}/redrive", {"messages": [chosen]}) == {"redriven": 1, "skipped": 0}
    with pytest.raises(HTTPError, match="400"):
        call(single, "POST", f"{path}/redrive", {})
    assert redrive(single, chosen["topic"]) == 3
    assert channel.drain(source) == [b"1", b"0", b"2", b"3"]
    assert sorted(len(channel.drain(one)) for one in (dead, queue)) == [0, 4]


def test_copies_from_each_dead_letter_queue_are_deduplicated(single, channel, dead, queue):
    source = channel.declare(unique("source"), {"x-dead-letter-exchange": exchange_to(channel, dead, queue)})
    channel.put(source, b"job")
    reject(channel, source)
    wait_ready(channel, 1, dead, queue)
    assert [redrive(single, holder) for holder in (dead, queue)] == [1, 1]
    assert channel.drain(source) == [b"job"]


def test_a_retry_chain_is_redriven_towards_its_work_queue(single, channel):
    work, wait = unique("work"), unique("wait")
    channel.declare(work, dead_letters_to(wait))
    channel.declare(wait, dead_letters_to(work) | {"x-message-ttl": 0})
    exchange = exchange_to(channel, work)
    for body in b"first", b"second":
        channel.put("key", body, exchange)
    for _ in range(2):
        reject(channel, work)
    wait_ready(channel, 2, work)
    assert [redrive(single, work), redrive(single, wait, "--letters", "own")] == [0, 0]
    single.cli("topic", "alter", wait, "--set", "message_ttl_ms=1h")
    reject(channel, work)
    wait_ready(channel, 1, wait)
    assert redrive(single, work) == 1
    messages = [(one.body, one.method.routing_key) for one in iter(lambda: channel.get(work), None)]
    assert messages == [(b"second", work), (b"first", "key")]


@pytest.mark.parametrize("limit", ["x-message-ttl", "x-max-length"])
def test_a_redriven_message_that_dies_again_is_no_cycle(single, channel, dead, limit):
    source = channel.declare(unique("source"), dead_letters_to(dead) | {limit: 0})
    channel.put(source, b"job")
    for _ in range(2):
        wait_ready(channel, 1, dead)
        assert redrive(single, source) == 1
    deaths = until(lambda: channel.get(dead)).properties.headers["x-death"]
    assert [(death["queue"], death["count"]) for death in deaths] == [(source, 1)]
