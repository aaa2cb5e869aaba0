"""`lockgate migrate` against RabbitMQ's management API."""

import socket
from dataclasses import replace

import pytest
from launcher import HOST, free_address
from migrating import SECRET, Migration
from reference.rabbitmq import ManagedRabbitMQ

from harness.peer import Endpoint, Peer
from support import brokers
from support.waiting import until
from test_management import EVERYTHING, ON_RABBITMQ, Api

PASSWORD = f"{SECRET}@/:word"


def on_rabbitmq(test):
    for mark in ON_RABBITMQ:
        test = mark(test)
    return test


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = ManagedRabbitMQ(tmp_path_factory.mktemp("source"))
    server.stomp = free_address()
    server.settings = {**server.settings, "stomp.listeners.tcp.1": server.stomp}
    (server.directory / "plugins").write_text("[rabbitmq_management,rabbitmq_shovel,rabbitmq_stomp].")
    with server:
        yield server


@pytest.fixture
def theirs(server):
    api = Api(server.admin, Endpoint(server.address)).in_new_vhost()
    api.call("PUT", "users/ann", {"password": PASSWORD, "tags": "administrator"})
    api.call("PUT", "permissions/VHOST/ann", EVERYTHING)
    api.declare("jobs")
    api.call("PUT", "queues/VHOST/safe", {"durable": True, "arguments": {"x-queue-type": "quorum", "x-max-length": 9}})
    api.call("PUT", "exchanges/VHOST/events", {"type": "topic", "durable": True})
    api.call("POST", "bindings/VHOST/e/events/q/jobs", {"routing_key": "a.#"})
    api.call("POST", "bindings/VHOST/e/amq.headers/e/events", {"arguments": {"x-match": "any", "n": 1}})
    api.call("PUT", "policies/VHOST/ttl", {"pattern": "^safe", "definition": {"message-ttl": 60_000}})
    yield api
    api.call("DELETE", "vhosts/VHOST")


@pytest.fixture
def target(tmp_path):
    """The first user ends anonymous access, so this broker is not shared."""
    with brokers.single(tmp_path) as cluster:
        yield cluster.nodes[1]


@pytest.fixture
def ours(target, theirs):
    return Api.of(target).using(vhost=theirs.endpoint.vhost)


@pytest.fixture
def migration(target, theirs):
    return Migration(target.address, target.key, f"http://ann@{theirs.admin}", password=PASSWORD)


def subjects(findings):
    return {subject.split(" in vhost")[0] for subject in findings}


@on_rabbitmq
def test_definitions_are_copied_and_a_shovel_moves_the_backlog(migration, theirs, ours):
    bodies, ann = [b"%d" % number for number in range(50)], replace(ours.endpoint, user="ann", password=PASSWORD)
    before = theirs.get("definitions")
    migration.run("check").succeeded()
    report = migration.run("copy").succeeded()
    assert [report[name] for name in ("source", "queues", "bindings", "policies", "users")] == ["rabbitmq", 2, 2, 1, 1]
    with Peer(theirs.endpoint) as peer:
        channel = peer.channel(confirm=True)
        for body in bodies:
            channel.put("jobs", body)
        with migration.start("finish") as finish:
            until(lambda: channel.put("unrouted", b"") or finish.process.poll() is not None)
            refused = finish.wait()
    assert (subjects(refused.errors), refused.report["backlog"]) == ({"queue `jobs`", "RabbitMQ"}, 50)
    assert "shovel" in str(refused.errors)
    assert migration.run("verify").succeeded()["backlog"] == 50
    assert theirs.get("definitions") == before

    shovel = {"src-uri": theirs.endpoint.url, "src-queue": "jobs", "dest-uri": ann.url, "dest-queue": "jobs"}
    theirs.call("PUT", "parameters/shovel/VHOST/move", {"value": shovel})
    until(lambda: theirs.get("queues/VHOST/jobs")["messages"] == 0)
    assert migration.run("finish").succeeded()["state"] == "finished"
    with Peer(ann) as peer:
        assert peer.channel().drain("jobs") == bodies


@on_rabbitmq
def test_check_predicts_what_the_copy_refuses(server, migration, theirs):
    theirs.call("PUT", "queues/VHOST/log", {"durable": True, "arguments": {"x-queue-type": "stream"}})
    theirs.call("POST", "bindings/VHOST/e/events/q/log", {})
    theirs.call("PUT", "policies/VHOST/odd", {"pattern": r"(a)\1", "definition": {"max-length": 1}})
    refused = {"queue `log`", "binding of `log` to `events`", "policy `odd`"}
    offline = replace(migration, server=free_address())
    assert subjects(offline.run("check").errors) == subjects(migration.run("copy").errors) == refused
    with brokers.connect(server.stomp) as stomp:
        stomp.sendall(b"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0")
        assert stomp.recv(9) == b"CONNECTED"
        until(lambda: "protocol STOMP" in str(offline.run("check").errors))
    until(lambda: "plugin rabbitmq_stomp" in offline.run("check").warnings)
    until(lambda: subjects(offline.run("check").errors) == refused)


@on_rabbitmq
def test_verify_finds_differences_and_follow_copies_additions(migration, theirs, ours):
    with migration.start("copy", "--follow") as copier:
        until(lambda: "2 queues" in copier.log())
        theirs.declare("later")
        until(lambda: "3 queues" in copier.log())
        assert copier.stop().succeeded()["queues"] == 3
    assert "only Lockgate" not in str(migration.run("verify").succeeded())
    ours.call("DELETE", "queues/VHOST/safe")
    ours.call("PUT", "queues/VHOST/safe", {"durable": True, "arguments": {"x-max-length": 9}})
    theirs.call("DELETE", "queues/VHOST/later")
    theirs.call("POST", "bindings/VHOST/e/events/q/jobs", {"routing_key": "b"})
    theirs.call("PUT", "policies/VHOST/ttl", {"pattern": "^safe", "definition": {"message-ttl": 1}})
    theirs.call("PUT", "permissions/VHOST/ann", EVERYTHING | {"write": "^$"})
    result, binding = migration.run("verify"), "binding of `jobs` to `events` with the key `b`"
    assert subjects(result.errors) == {"queue `safe`", "policy `ttl`", "user `ann`", binding}
    assert "queue `later`" in subjects(result.warnings)


@on_rabbitmq
def test_follow_retries_a_conflict_that_is_resolved_on_lockgate(migration, theirs, ours):
    migration.run("copy").succeeded()
    theirs.call("DELETE", "queues/VHOST/safe")
    theirs.call("PUT", "queues/VHOST/safe", {"durable": True, "arguments": {"x-max-length": 1}})
    with migration.start("copy", "--follow") as copier:
        until(lambda: "1 queue," in copier.log())
        ours.call("DELETE", "queues/VHOST/safe")
        until(lambda: "2 queues" in copier.log())
        assert "delete it in Lockgate" in copier.log()
        copier.stop().succeeded()


@on_rabbitmq
def test_nothing_is_copied_after_the_finish(target, migration, theirs):
    with migration.start("copy", "--follow") as copier:
        until(lambda: "2 queues" in copier.log())
        migration.run("finish", "--force").succeeded()
        theirs.declare("late")
        assert copier.wait().succeeded()["state"] == "finished"
    for command in (["copy"], ["copy", "--follow"]):
        remedy = migration.run(*command).warnings["RabbitMQ"].split("`")[1]
    assert subjects(migration.run("verify").errors) == {"queue `late`"}
    brokers.Cluster({1: target}, target.address).cli(*remedy.split()[1:])
    assert migration.run("copy").succeeded()["queues"] == 3


@on_rabbitmq
def test_finish_without_statistics_needs_clients_to_disconnect(target, tmp_path_factory):
    server = ManagedRabbitMQ(tmp_path_factory.mktemp("unmetered"))
    server.settings = {**server.settings, "management_agent.disable_metrics_collector": "true"}
    migration = Migration(target.address, target.key, f"http://guest:guest@{server.admin}")
    with server:
        with Peer(Endpoint(server.address)) as peer:
            peer.channel(confirm=True).put("unrouted", b"")
            assert "1 open connection" in migration.run("finish").errors["RabbitMQ"]
        result = migration.run("finish")
    assert result.succeeded()["state"] == "finished"
    assert "statistics are disabled" in result.warnings["RabbitMQ"]


@on_rabbitmq
def test_a_backlog_is_seen_without_permissions_in_its_vhost(migration, theirs):
    theirs.call("DELETE", "permissions/VHOST/ann")
    assert theirs.publish("jobs")
    until(lambda: migration.run("check").report["backlog"] == 1)


@on_rabbitmq
def test_a_wrong_login_or_port_is_explained(server, migration):
    rejected = replace(migration, password=SECRET).run("copy", "--follow")
    assert (rejected.status, "check the password" in rejected.stderr) == (1, True)
    assert "15672" in replace(migration, url=f"http://ann@{server.address}").run("check").stderr


def test_a_wrong_source_is_explained():
    closed = free_address()
    with socket.create_server((HOST, 0)) as silent:
        for url, options, status, problem in [
            (f"amqp://ann:{SECRET}@{closed}", [], 2, "management API"),
            (f"http://ann:{SECRET}", [], 2, "user is missing"),
            (f"http://ann@{closed}", [], 2, "LOCKGATE_MIGRATE_PASSWORD"),
            (f"http://ann:{PASSWORD}@{closed}", ["--match", "a"], 2, "only to Redis"),
            (f"http://ann:{PASSWORD}@{closed}", [], 1, "refused"),
            (f"http://ann:{SECRET}@{HOST}:{silent.getsockname()[1]}", ["--timeout", "200ms"], 1, "--timeout"),
        ]:
            result = Migration(closed, "unused", url).run("check", *options)
            assert (result.status, problem in result.stderr) == (status, True), result
