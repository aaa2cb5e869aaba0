"""The clients as guests in an application's process: its exit, its shutdown and its bundler."""

import re
import shutil
import signal
import sys

import lockgate
import pytest
from lockgate._calls import call
from timeouts import bound

from processes import PROGRAMS
from support import brokers

EXITS = {"python": [sys.executable, PROGRAMS / "exits.py"], "node": ["node", "--expose-gc", PROGRAMS / "exits.mjs"]}
HOSTS = {"python": [sys.executable, PROGRAMS / "host.py"], "node": ["node", PROGRAMS / "host.mjs"]}


def cases(**scenarios):
    pairs = [(language, name) for language, names in scenarios.items() for name in names.split()]
    return pytest.mark.parametrize(("language", "scenario"), pairs)


@pytest.fixture
def draining(single, client, start):
    """Starts a host with one running and one prefetched job, and sends it SIGTERM."""

    def draining(language, scenario, queue):
        for _ in range(2):
            client.publish(queue, "job")
        host = start(single, *HOSTS[language], scenario, queue)
        host.until(lambda: host.lines("started") and client.queue_stats(queue).leased == 2)
        host.process.terminate()
        host.until(lambda: client.queue_stats(queue).ready == 1)
        return host

    return draining


@cases(
    python="return exception dropped asyncio exit_handler os_fork fork forkserver spawn child_thread",
    node="exit exception dropped exit_handler",
)
def test_an_exit_flushes(single, client, create, start, language, scenario):
    program = start(single, *EXITS[language], scenario, topic := create("stream"))
    program.finish(1 if scenario == "exception" else 0)
    assert len(list(client.read(topic, stop_at_end=True))) == 50, program
    assert "may be lost" not in program.log.read_text()


def test_an_exit_during_an_outage_reports_the_loss(start, tmp_path):
    with brokers.single(tmp_path) as cluster:
        topic = cluster.topic()
        programs = python, _ = [start(cluster, *command, "outage", topic) for command in EXITS.values()]
        python.send(bound(4))
        for program in programs:
            program.expect("connected")
        cluster.nodes[1].kill()
        for program in programs:
            program.send()
        for program in programs:
            program.finish()
        counts = [re.findall(rf"{topic}: (\d+) records may be lost", program.log.read_text()) for program in programs]
        assert [sum(map(int, found)) for found in counts] == [50, 50], programs


def test_only_failures_that_nobody_has_received_are_logged(client, create, caplog):
    topics = ignored, checked = create("stream"), create("stream")
    deliveries = [client.send(topic, "record", linger=20) for topic in topics]
    for topic in topics:
        client.delete_topic(topic)
    # The public flush would log both failures.
    call(client._handle(), "flush")
    with pytest.raises(lockgate.NotFoundError):
        deliveries[1].result()
    client.close()
    assert f"{ignored}: 1 records may be lost" in caplog.text
    assert f"{checked}:" not in caplog.text
    with pytest.raises(lockgate.NotFoundError):
        deliveries[0].result()


def test_dropped_clients_disconnect_once_their_records_are_stored(single, client, create, start):
    program = start(single, *EXITS["python"], "many_dropped", topic := create("stream"))
    program.expect("flushed")
    program.until(lambda: not program.connections())
    assert len(list(client.read(topic, stop_at_end=True))) == 5


@cases(python="cancel cancel_repeatedly close thread", node="close")
def test_the_shutdown_of_the_host_lets_a_drain_finish(client, create, draining, tmp_path, language, scenario):
    host = draining(language, scenario, queue := create("queue"))
    host.send()
    host.expect("stopping")
    (tmp_path / "go").touch()
    host.finish()
    assert client.queue_stats(queue).acked == 1


def test_sigterm_ends_a_web_server_unless_it_listens_for_the_signal(single, client, create, start, draining, tmp_path):
    client.publish(queue := create("queue"), "job")
    listening = start(single, *HOSTS["node"], "linger", queue)
    listening.expect("started")
    listening.process.terminate()
    listening.expect("drained")

    passive = draining("node", "passive", create("queue"))
    plain = draining("node", "nothing", queue := create("queue"))
    (tmp_path / "go").touch()
    plain.finish(-signal.SIGTERM)
    assert (plain.lines("drained"), client.queue_stats(queue).acked) == ([""], 1)
    passive.finish(143)
    assert passive.lines("drained")
    # This one drained earlier, so it would have been ended by now.
    (tmp_path / "end").touch()
    listening.finish()


def test_a_bundle_without_the_addon_names_the_remedy(single, start, tmp_path):
    bundle = shutil.copytree(PROGRAMS / "node_modules/lockgate/dist", tmp_path / "bundle")
    program = start(single, "node", bundle / "index.js")
    program.finish(1)
    assert 'mark "lockgate" as external' in program.log.read_text()
