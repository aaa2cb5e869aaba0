"""Nodes, assignments, moves, connections, traffic and health."""

import pytest
from timeouts import bound

from support.api import failure, topic_name, unique, values
from support.broker import start_cluster
from support.waiting import until


def ids(nodes):
    return [node["id"] for node in nodes]


def test_every_node_identifies_itself_and_summarizes_the_cluster(cluster):
    infos = [node.admin.get("/v1/system/info") for node in cluster.values()]
    assert [info["node"] for info in infos] == [1, 2, 3]
    assert len({info["cluster_id"] for info in infos}) == 1
    for node in cluster.values():
        summary = node.admin.get("/v1/cluster")
        assert (summary["nodes"], summary["catalog_leader"] in cluster) == (3, True)
        assert [node.anonymous.status(f"/v1/system/{probe}") for probe in ("live", "starting", "ready")] == [200] * 3


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ({}, [1, 2, 3]),
        ({"zone": "b"}, [2, 3]),
        ({"label": "disk=ssd"}, [1, 2]),
        ({"label": ["disk=ssd", "row=2"]}, [2]),
        ({"label": "disk=ssd", "zone": "a", "state": "live"}, [1]),
        ({"label": "gpu=yes"}, []),
        ({"state": "dead"}, []),
    ],
)
def test_nodes_match_all_filters(cluster, query, expected):
    assert ids(cluster[2].admin.items("/v1/nodes", **query)) == expected


def test_a_node_is_described_without_the_addresses_of_a_private_one(cluster):
    admin = cluster[1].admin
    public, private = admin.get("/v1/nodes/2"), admin.get("/v1/nodes/3")
    assert (public["labels"], public["eligible"], public["reasons"]) == ({"disk": "ssd", "row": "2"}, True, [])
    assert public["listeners"] == {"default": [cluster[2].address]}
    assert private["is_private"]
    assert cluster[3].address not in str(private)
    assert [admin.status(path) for path in ("/v1/nodes/9", "/v1/nodes/x", "/v1/nodes?label=disk")] == [404, 400, 400]


def test_assignments_agree_with_the_topic_and_are_filtered(cluster):
    admin, (topic, _) = cluster[1].admin, cluster.topic_led_by(3)
    until(lambda: all([one["leader"]] == one["replicas"] for one in admin.items(f"{topic}/partitions")))
    name, keys = topic_name(topic), ("partition", "leader", "leader_epoch", "replicas")
    expected = [{"topic": name} | {key: one[key] for key in keys} for one in admin.items(f"{topic}/partitions")]
    until(lambda: admin.items("/v1/assignments", topic=name) == expected)
    on_node_2 = [one for one in expected if one["replicas"] == [2]]
    assert on_node_2
    assert admin.items("/v1/assignments", topic=name, leader=2) == on_node_2
    assert admin.items("/v1/assignments", topic=name, node=2) == on_node_2


def test_a_forwarded_session_names_its_gateway_and_principal(cluster):
    admin, name, (topic, partition) = cluster[1].admin, unique("reader"), cluster.topic_led_by(3)
    key = admin.create_key(name, "subscribe:topic:*")
    admin.publish(topic, {"value": "hello", "partition": partition})
    cluster.sync()
    with cluster[1].follow(topic_name(topic), "--partition", partition, key=key) as consumer:
        until(lambda: "hello" in consumer.printed())
        own = [one for one in admin.items("/v1/connections") if (one["principal"] or "").endswith(name)]
    [forwarded] = [one for one in own if one["node"] == 3]
    assert forwarded["subscriptions"] == 1
    [gateway] = [one for one in own if one["address"] == forwarded["address"] and one["via_node"] is None]
    assert forwarded["via_node"] == gateway["node"]
    page = admin.get("/v1/connections", node=2, limit=1)
    assert ([one["node"] for one in page["items"]], page["unavailable_nodes"]) == ([2], [])


def test_traffic_counts_publishes_at_the_leader_and_forwarding_at_the_gateway(cluster):
    admin, (topic, partition) = cluster[1].admin, cluster.topic_led_by(3)

    def counters():
        return {one["node"]: one for one in admin.items("/v1/traffic")}

    before = counters()
    admin.publish(topic, *[{"value": "x", "partition": partition}] * 50)
    until(lambda: counters()[3]["published_records"] >= before[3]["published_records"] + 50)
    until(lambda: counters()[1]["forwarded_requests"] > before[1]["forwarded_requests"])
    leader = counters()[3]
    assert len(leader["publish_latencies"]) == len(leader["latency_bounds_us"]) + 1
    assert sum(leader["publish_latencies"]) > sum(before[3]["publish_latencies"])


def test_a_move_is_listed_and_cancelled(cluster):
    admin = cluster[1].admin
    topic = admin.create_topic(replication_factor=1)
    admin.publish(topic, *["x" * 500_000] * 8)
    admin.patch("/v1/settings", set={"placement.move_bytes_per_second": "64KiB"})
    try:
        cluster.sync()
        admin.put(f"{topic}/replication", replication_factor=2)
        [move] = until(lambda: admin.items("/v1/moves"))
        assert (move["topic"], move["reason"], move["from_node"]) == (topic_name(topic), "replication_factor", None)
        admin.patch("/v1/settings", set={"placement.moves": "paused"})
        assert admin.get("/v1/moves")["paused"]
        assert admin.post("/v1/moves/cancel", topic=topic_name(topic)) == {"cancelled": 1}
        until(lambda: admin.items("/v1/moves") == [])
    finally:
        admin.patch("/v1/settings", set={"placement.moves": "", "placement.move_bytes_per_second": ""})
    until(lambda: len(admin.items(f"{topic}/partitions")[0]["in_sync"]) == 2)


def test_a_node_is_drained_resumed_found_dead_replaced_and_removed(tmp_path):
    with start_cluster(tmp_path, [{}, {}, {}], cluster_node_timeout=f"{bound(3000):.0f}ms") as cluster:
        admin = cluster[1].admin

        def problems():
            return " ".join(problem["message"] for problem in admin.get("/v1/system/health")["problems"])

        topic, lost = cluster.topic_led_by(3)
        until(lambda: [one["topic"] for one in admin.get("/v1/system/health")["problems"]] == [topic_name(topic)])
        assert "cannot survive a node's loss" in problems()
        admin.patch("/v1/settings", set={"placement.moves": "paused"})
        admin.post("/v1/nodes/3/drain")
        [node] = until(lambda: admin.items("/v1/nodes", state="draining"))
        assert (node["id"], node["intent"], node["eligible"]) == (3, "drain", False)
        assert "drain" in " ".join(node["reasons"])
        admin.post("/v1/nodes/3/resume")
        until(lambda: admin.get("/v1/nodes/3")["eligible"])
        assert 400 <= failure(admin.send("POST", "/v1/nodes/3/replace"))[0] < 500

        admin.publish(topic, *({"value": str(at), "partition": at} for at in range(12)))
        cluster[3].kill()
        [node] = until(lambda: admin.items("/v1/nodes", state="dead"))
        assert (node["id"], node["eligible"], node["is_reached"]) == (3, False, False)
        assert "no heartbeats" in " ".join(node["reasons"])
        until(lambda: "node 3 is dead" in problems() and "without a leader" in problems())
        assert admin.get("/v1/system/health")["status"] == "critical"
        assert admin.get("/v1/traffic")["unavailable_nodes"] == [3]
        page = admin.get(f"{topic}/records")
        assert lost in page["unavailable_partitions"]
        assert sorted([*map(int, values(page["items"])), *page["unavailable_partitions"]]) == list(range(12))

        admin.delete(topic)
        admin.patch("/v1/settings", set={"placement.moves": ""})
        admin.post("/v1/nodes/3/replace")
        admin.post("/v1/nodes/3/remove")
        until(lambda: ids(admin.items("/v1/nodes")) == [1, 2])


def test_reads_without_a_catalog_leader_say_that_they_may_be_stale(tmp_path):
    with start_cluster(tmp_path, [{}, {}, {}]) as cluster:
        node = cluster[1]
        paths = ["/v1/settings", "/v1/topics", "/v1/whoami", node.admin.create_topic(), "/api/whoami", "/api/vhosts"]
        paths += ["/v1/cluster", "/v1/moves"]
        commands = [["topic", "list"], ["whoami"], ["cluster", "export", str(tmp_path / "catalog.json")]]

        def marks():
            responses = [node.admin.send("GET", path) for path in paths]
            return {(response.status_code, response.headers.get("Lockgate-Stale")) for response in responses}

        def warnings():
            (tmp_path / "catalog.json").unlink(missing_ok=True)
            results = [node.try_cli(*command) for command in commands]
            return {(result.returncode, "may be stale" in result.stderr) for result in results}

        cluster[2].kill()
        cluster[3].kill()
        until(lambda: marks() == {(200, "true")})
        assert warnings() == {(0, True)}
        cluster[2].start()
        until(lambda: marks() == {(200, None)} and warnings() == {(0, False)})
