"""What every metadata backend must do. Each test runs on Raft and on PostgreSQL."""

import json
import stat

from support.api import topic_path
from support.waiting import concurrently, until

from harness.cluster import COMBINED, Cluster, create_topic, eventually


def test_changes_through_any_node_are_ordered_and_visible_everywhere(tmp_path, backend_url):
    with Cluster(tmp_path, COMBINED, backend_url) as cluster:
        for node in cluster.values():
            node.cli("topic", "create", f"by-{node.id}")
            for other in cluster.values():
                other.cli("topic", "describe", f"by-{node.id}")

        racers = [*cluster.values()] * 3
        results = concurrently(lambda node: node.try_cli("topic", "create", "contested"), racers)
        assert sum(result.returncode == 0 for result in results) == 1
        assert sum("already exists" in result.stderr for result in results) == len(racers) - 1

        key = cluster[1].admin.create_key("viewer", "view:cluster:*")
        cluster[2].cli("cluster", "status", key=key)
        for command in (["export", tmp_path / "denied"], ["import", cluster[1].view()["file"], "--yes"]):
            assert "no permission to manage the cluster" in cluster[2].error("cluster", *command, key=key)
        assert not (tmp_path / "denied").exists()
        cluster[3].cli("key", "delete", "viewer")
        cluster.sync()
        assert all(node.try_cli("cluster", "status", key=key).returncode for node in cluster.values())

        def are_identical():
            files = [tmp_path / node.view()["file"] for node in cluster.values()]
            assert {stat.S_IMODE(file.stat().st_mode) for file in files} == {0o600}
            return len({json.loads(file.read_text())["snapshot"] for file in files}) == 1

        until(are_identical)
        assert "the cluster is running" in cluster[2].error("cluster", "import", cluster[1].view()["file"], "--yes")


def test_acknowledged_changes_survive_crashes_of_the_leader_and_of_all_nodes(tmp_path, backend_url):
    with Cluster(tmp_path, COMBINED, backend_url) as cluster:
        leader = cluster.settle()
        leader.cli("topic", "create", "first")
        leader.produce("first", "a", "b")
        leader.kill()
        survivor = cluster.running()[0]
        create_topic(survivor, "second")
        eventually(survivor, "settings", "set", "placement.balance=off")
        for node in cluster.values():
            node.kill()
        cluster.start_all()
        cluster.sync()
        for node in cluster.values():
            assert node.topics() == {"first", "second"}
        assert leader.consume("first") == ["a", "b"]
        assert "off" in leader.cli("settings", "get", "placement.balance")


def test_a_node_catches_up_after_the_log_was_compacted(tmp_path, backend_url, database):
    with Cluster(tmp_path, COMBINED, backend_url) as cluster:
        leader = cluster.settle()
        leader.cli("topic", "create", "busy")
        absent = next(node for node in cluster.values() if node is not leader)
        absent.stop()
        path = topic_path("busy")
        concurrently(lambda n: leader.admin.patch(path, set={"retention_ms": str(10**7 + n)}), range(1100))
        leader.admin.patch(path, set={"retention_ms": "7200000"})
        expected = leader.admin.get(path)["settings"]
        absent.start()
        leader.restart()
        cluster.settle()
        cluster.sync()
        assert [node.admin.get(path)["settings"] for node in cluster.values()] == [expected] * 3
        assert not backend_url or 0 < database.rows_with("busy") < 1024


def test_nodes_join_and_the_leader_can_be_removed(tmp_path, backend_url):
    with Cluster(tmp_path, COMBINED, backend_url) as cluster:
        leader = cluster.settle()
        leader.cli("topic", "create", "orders")
        leader.produce("orders", "a")
        joined = cluster.join("controller,broker")
        cluster.settle()
        joined.cli("node", "remove", leader.id)
        until(lambda: not leader.is_running())
        assert cluster.settle() is not leader
        create_topic(joined, "later")
        assert joined.consume("orders") == ["a"]


def test_an_export_restores_definitions_into_a_new_cluster(tmp_path, backend_url):
    file = tmp_path / "catalog.json"
    with Cluster(tmp_path / "old", ["controller,broker"], None) as old:
        node = old[1]
        node.cli("tenant", "create", "acme")
        node.cli("namespace", "create", "acme/shop")
        stream = node.admin.create_topic("acme/shop/orders", partitions=3, settings={"retention_ms": "7200000"})
        queue = node.admin.create_queue("jobs", lease_ms="5000")
        node.cli("queue", "group", "create", "jobs", "audit")
        node.cli("settings", "set", "placement.balance=off")
        key = node.admin.create_key("acme/writer", "publish:topic:acme/*/*")
        settings = [node.admin.get(topic)["settings"] for topic in (stream, queue)]
        node.cli("cluster", "export", file)

    with Cluster(tmp_path / "new", COMBINED, backend_url) as new:
        leader = new.settle()
        node = next(node for node in new.values() if node is not leader)
        assert "--yes" in node.error("cluster", "import", file)
        assert node.json("cluster", "import", file, "--dry-run")["is_restore"]
        assert node.topics() == set()
        assert node.json("cluster", "import", file, "--yes")["topics"] == 2
        assert [node.admin.get(topic)["settings"] for topic in (stream, queue)] == settings
        assert len(node.admin.items(f"{stream}/partitions")) == 3
        assert "audit" in node.cli("queue", "group", "list", "jobs")
        assert "off" in node.cli("settings", "get", "placement.balance")
        node.cli("produce", "acme/shop/orders", key=key, stdin="a\n")
        assert node.consume("acme/shop/orders") == ["a"]

        assert "in use" in node.error("cluster", "import", file, "--yes")
