"""Controllers lose their database, restart, and take over from each other."""

import itertools
import json
import signal
import time

from support.waiting import PATIENCE, until

from harness.cluster import COMBINED, SEPARATE, Cluster, create_topic
from harness.proxy import Proxy

ACTIVE = "lockgate_metadata_database_active"
ERRORS = "lockgate_metadata_database_errors_total"
UNAVAILABLE = "lockgate_metadata_database_unavailable"
# The documented bound is 3 s; the rest is for a loaded machine.
READY_BOUND = 3 + PATIENCE / 5


def test_an_outage_makes_controllers_unready_while_records_flow(tmp_path, database, proxy):
    with Cluster(tmp_path, ["controller", "controller,broker", "broker"], database.url(proxy.port)) as cluster:
        controller, combined, broker = cluster.values()
        broker.cli("topic", "create", "orders")
        numbers, sent = itertools.count(), []

        def publish_and_consume():
            sent.append(str(next(numbers)))
            broker.produce("orders", sent[-1])
            assert combined.consume("orders") == sent

        def is_unready():
            assert controller.probe("live").status_code == 200
            return controller.probe("ready").status_code == 503

        for name, fault in (("cut", proxy.cut), ("black-hole", proxy.black_hole)):
            fault()
            begin = time.monotonic()
            until(is_unready)
            assert time.monotonic() - begin < READY_BOUND
            assert "metadata database is unavailable" in controller.probe("ready").json()["reasons"][0]
            publish_and_consume()
            until(lambda: controller.metric(ACTIVE) + combined.metric(ACTIVE) == 0 and combined.metric(UNAVAILABLE))
            publish_and_consume()
            assert [node.probe("ready").status_code for node in (combined, broker)] == [200, 200]
            assert "metadata database is unavailable" in " ".join(combined.probe("ready").json()["impaired"])

            proxy.restore()
            until(lambda: not is_unready())
            create_topic(broker, f"after-{name}")
            publish_and_consume()
        assert not any("is dead" in node.log() for node in cluster.values())


def test_nodes_restart_during_an_outage(tmp_path, database, proxy):
    with Cluster(tmp_path, ["controller", "controller,broker"], database.url(proxy.port)) as cluster:
        controller, combined = cluster.values()
        combined.cli("topic", "create", "orders")
        combined.produce("orders", "a")
        proxy.cut()
        combined.restart()
        controller.kill()
        controller.wipe()
        controller.start()
        combined.produce("orders", "b")
        assert combined.consume("orders") == ["a", "b"]
        assert controller.probe("ready").status_code == 503
        proxy.restore()
        create_topic(controller, "later")


def test_a_rolling_restart_of_diskless_controllers_expires_no_broker(tmp_path, database):
    with Cluster(tmp_path, SEPARATE, database.url()) as cluster:
        broker = cluster[3]
        broker.cli("topic", "create", "orders")
        for turn in range(3):
            active = cluster.settle()
            active.stop() if turn < 2 else active.kill()
            active.wipe()
            assert cluster.settle() is not active
            active.start()
            create_topic(active, f"turn-{turn}")
            broker.produce("orders", turn)
        cluster.settle()
        logs = cluster[1].log() + cluster[2].log()
        assert not any(f"node {node} is {state}" in logs for node in (3, 4) for state in ("dead", "left"))
        assert broker.consume("orders") == ["0", "1", "2"]

        for node in (cluster[1], cluster[2]):
            node.kill()
            node.wipe()
        cluster[2].start()
        create_topic(broker, "last")
        assert broker.topics() == {"orders", "turn-0", "turn-1", "turn-2", "last"}


def test_a_commit_with_an_unknown_outcome_is_applied_once(tmp_path, database, proxy):
    with Cluster(tmp_path, ["controller,broker"], database.url(proxy.port)) as cluster:
        node = cluster[1]
        proxy.lose_response_to(b"committed")
        node.cli("topic", "create", "committed")
        assert proxy.sprung.is_set()

        proxy.hold_request_with(b"delayed")
        node.cli("topic", "create", "delayed")
        assert proxy.sprung.is_set()
        node.cli("topic", "delete", "delayed")
        proxy.deliver_held()

        assert (database.rows_with("committed"), database.rows_with("delayed")) == (1, 2)
        until(lambda: node.metric(ERRORS) >= 2)
        node.restart()
        cluster.settle()
        assert node.topics() == {"committed"}


def test_a_replaced_controller_cannot_append(tmp_path, server, database):
    cluster = Cluster(tmp_path, COMBINED[:2], database.url())
    with Proxy(server.port) as first, Proxy(server.port) as second:
        proxies = {1: first, 2: second}
        for number, proxy in proxies.items():
            cluster[number].use_backend(database.url(proxy.port))
        with cluster:
            old = cluster.settle()
            new, proxy = cluster[3 - old.id], proxies[old.id]
            proxy.hold_request_with(b"fenced")
            proxy.refuse_new()
            assert old.try_cli("topic", "create", "fenced").returncode == 3, "the outcome is unknown"
            until(lambda: new.metric(ACTIVE))
            proxy.deliver_held()
            proxy.restore()
            create_topic(old, "accepted")
            assert database.rows_with("fenced") == 0
            assert old.topics() == {"accepted"}
            until(lambda: old.metric(ACTIVE) == 0)
            until(lambda: new.metric("lockgate_metadata_database_activations_total"))


def test_readiness_follows_the_schema_version(tmp_path, database):
    with Cluster(tmp_path, ["controller", "broker"], database.url()) as cluster:
        controller = cluster[1]
        database.sql("UPDATE lockgate_schema SET version = 3, oldest_compatible = 2")
        until(lambda: "upgrade this node" in " ".join(controller.probe("ready").json()["reasons"]))
        assert controller.probe("live").status_code == 200

        database.sql("UPDATE lockgate_schema SET oldest_compatible = 1")
        until(lambda: controller.probe("ready").ok)
        create_topic(controller, "on-a-newer-schema")

        database.sql("UPDATE lockgate_schema SET version = 0")
        until(lambda: database.sql("SELECT version FROM lockgate_schema") == "1")
        create_topic(controller, "after-the-migration")


def test_a_drained_controller_steps_down(tmp_path, database):
    with Cluster(tmp_path, ["controller", "controller", "broker"], database.url()) as cluster:
        drained = cluster.settle()
        other = cluster[3 - drained.id]
        other.cli("node", "drain", drained.id)
        until(lambda: other.metric(ACTIVE))
        other.stop()
        create_topic(drained, "orders")
        until(lambda: drained.metric(ACTIVE))


def test_only_a_controller_may_return_with_another_disk_and_the_earlier_process_exits(tmp_path, database):
    with Cluster(tmp_path, ["controller", "controller", "broker"], database.url()) as cluster:
        active = cluster.settle()
        standby, broker = cluster[3 - active.id], cluster[3]
        standby.freeze()
        twin = cluster.join("controller", node_id=standby.id)
        until(lambda: twin.env["LOCKGATE_PEER_LISTEN"] in json.dumps(active.admin.get(f"/v1/nodes/{standby.id}")))
        standby.process.send_signal(signal.SIGCONT)
        until(lambda: not standby.is_running())
        # It learns that from the catalog or from a peer's handshake, whichever comes first.
        assert any(text in standby.log() for text in ("another process has registered", "is already running"))
        create_topic(twin, "orders")

        broker.kill()
        broker.wipe()
        broker.launch()
        until(lambda: "has a different disk" in broker.log())


def test_a_database_that_rejects_writes_counts_as_unavailable(tmp_path, database):
    with Cluster(tmp_path, ["controller", "broker"], database.url()) as cluster:
        controller = cluster[1]
        database.sql("REVOKE UPDATE ON lockgate_head FROM lockgate")
        until(lambda: "no longer the active controller" in controller.log())
        errors = controller.metric(ERRORS)
        until(lambda: controller.metric(ERRORS) >= errors + 2)
        assert "usable again" not in controller.log()
        assert controller.probe("ready").status_code == 503
        database.sql("GRANT UPDATE ON lockgate_head TO lockgate")
        create_topic(controller, "orders")
