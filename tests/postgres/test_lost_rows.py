"""A database that has lost rows stops metadata changes, and costs no data."""

from pathlib import Path

import pytest
from support.waiting import PATIENCE, until

from harness.cluster import SEPARATE, Cluster, create_topic
from harness.postgres import Database
from harness.proxy import Proxy

INCONSISTENT = "lockgate_metadata_database_inconsistent"


def fill(cluster, database):
    """Backs the database up between two topics, and returns a stale export and the brokers' partitions."""
    broker = cluster[3]
    broker.cli("topic", "create", "old")
    database.back_up()
    stale = broker.view()["file"]
    broker.cli("topic", "create", "new")
    for topic in ("old", "new"):
        broker.produce(topic, "a")
    cluster.sync()
    return stale, [cluster[number].partitions_on_disk() for number in (3, 4)]


def reports(node, text):
    return node.metric(INCONSISTENT) and text in " ".join(node.probe("ready").json()["impaired"])


def repair(cluster, partitions):
    controller, broker = cluster[1], cluster[3]
    broker.produce("new", "b")
    assert controller.json("cluster", "import", broker.view()["file"], "--yes")["backend"] == "postgres"
    create_topic(broker, "later")
    cluster.settle()
    cluster.sync()
    assert (broker.consume("old"), broker.consume("new"), broker.consume("later")) == (["a"], ["a", "b"], [])
    assert all(cluster[number].partitions_on_disk() > before for number, before in zip((3, 4), partitions, strict=True))
    until(lambda: not controller.metric(INCONSISTENT))


def test_a_rollback_under_running_controllers_is_detected(tmp_path, database):
    with Cluster(tmp_path, SEPARATE, database.url()) as cluster:
        stale, partitions = fill(cluster, database)
        database.roll_back()
        until(lambda: all(reports(cluster[number], "has lost changes") for number in (1, 2)))
        assert "lacks changes" in cluster[1].error("cluster", "import", stale, "--yes")
        assert "not a controller" in cluster[3].error("cluster", "import", cluster[3].view()["file"], "--yes")
        repair(cluster, partitions)


@pytest.mark.parametrize(
    ("damage", "report"),
    [
        (lambda database: database.roll_back(), "has lost changes"),
        (lambda database: database.wipe(), "is empty, but the cluster exists"),
        (lambda database: database.sql("DELETE FROM lockgate_log WHERE position('old' IN command) > 0"), "is missing"),
    ],
    ids=["rollback", "wipe", "gap"],
)
def test_controllers_that_start_empty_detect_the_loss(tmp_path, database, damage, report):
    with Cluster(tmp_path, SEPARATE, database.url()) as cluster:
        _, partitions = fill(cluster, database)
        for number in (1, 2):
            cluster[number].stop()
            cluster[number].wipe()
        damage(database)
        cluster[1].start()
        until(lambda: reports(cluster[1], report))
        repair(cluster, partitions)


def test_a_broker_that_was_down_keeps_its_data_when_a_fork_has_overtaken_it(tmp_path, database):
    with Cluster(tmp_path, ["controller", "broker"], database.url()) as cluster:
        controller, broker = cluster.values()
        broker.cli("topic", "create", "old")
        database.back_up()
        broker.cli("topic", "create", "new")
        for topic in ("old", "new"):
            broker.produce(topic, "a")
        version = broker.view()["catalog_version"]
        for node in cluster.values():
            node.kill()
        controller.wipe()
        database.roll_back()

        controller.start()
        cluster.settle()
        controller.cli("topic", "delete", "old")
        for hours in range(1, 6):
            controller.cli("settings", "set", f"placement.replace_after={hours}h")
        assert controller.view()["catalog_version"] > version

        broker.start()
        until(lambda: reports(controller, "does not continue that of node 2"))
        assert (broker.consume("old"), broker.consume("new")) == (["a"], ["a"])

        # The operator discards the fork.
        controller.stop()
        controller.wipe()
        database.wipe()
        controller.start()
        controller.cli("cluster", "import", broker.view()["file"], "--yes")
        create_topic(broker, "later")
        assert (broker.consume("old"), broker.consume("new")) == (["a"], ["a"])


def test_a_stale_import_deletes_nothing_on_a_broker_that_was_down(tmp_path, database):
    with Cluster(tmp_path, ["controller", "broker", "broker"], database.url()) as cluster:
        controller, witness, broker = cluster.values()
        witness.stop()
        broker.cli("topic", "create", "new", "--replicas", "1", "--partitions", "1")
        broker.produce("new", "a")
        partitions = broker.partitions_on_disk()
        assert partitions
        for node in (controller, broker):
            node.kill()
        controller.wipe()
        database.wipe()
        witness.start()
        controller.start()
        controller.cli("cluster", "import", witness.view()["file"], "--yes")

        broker.start()
        until(lambda: "lacks changes that this node has used" in broker.log())
        assert broker.consume("new") == ["a"]
        create_topic(witness, "later", "--replicas", "1")

        # Without its own copy it follows the import, to which the topic is unknown but not deleted.
        broker.stop()
        for file in (broker.directory / "data/view").iterdir():
            file.unlink()
        broker.start()
        cluster.settle()
        assert broker.topics() == {"later"}
        broker.restart()
        assert broker.partitions_on_disk() >= partitions


def test_cluster_recover_continues_from_a_controllers_copy(tmp_path, database):
    with Cluster(tmp_path, ["controller,broker", "broker"], database.url()) as cluster:
        controller, broker = cluster.values()
        database.back_up()
        broker.cli("topic", "create", "new")
        broker.produce("new", "a")
        cluster.sync()
        database.roll_back()
        until(lambda: reports(controller, "has lost changes"))
        broker.cli("cluster", "recover", "--yes")
        create_topic(broker, "later")
        assert database.rows_with("later") == 1
        assert broker.consume("new") == ["a"]


def test_a_candidate_that_another_has_overtaken_reports_no_loss(
    tmp_path: Path, database: Database, proxy: Proxy
) -> None:
    cluster = Cluster(tmp_path, ["controller", "controller", "broker"], database.url())
    slow, fast = cluster[1], cluster[2]
    slow.use_backend(database.url(proxy.port))
    with cluster:
        # A drained controller loads a vacant database, but waits before it takes over.
        fast.cli("node", "drain", slow.id)
        until(lambda: fast.metric("lockgate_metadata_database_active"))
        cluster.sync()
        proxy.pause_after(b"UNION ALL")
        fast.stop()
        assert proxy.sprung.wait(PATIENCE)

        # It learns of the next tenure from its peers, before it can read the database again.
        fast.start()
        create_topic(fast, "orders")
        until(lambda: slow.metric("lockgate_metadata_database_errors_total"))
        proxy.flowing.set()
        create_topic(slow, "later")
        assert "has lost changes" not in slow.log()
