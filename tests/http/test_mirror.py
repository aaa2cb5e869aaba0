"""A mirror that is built from the snapshot and the changes equals the API."""

import re

from support.api import topic_name
from support.broker import start_cluster
from support.waiting import until

NODE_FIELDS = ("state", "intent", "incarnation", "region")
TOPIC_FIELDS = ("id", "kind", "replication_factor")


def fields(item, names):
    return [item[name] for name in names]


def index(lists):
    return {
        "node": {str(one["id"]): fields(one, NODE_FIELDS) for one in lists["nodes"]},
        "tenant": {one["name"]: fields(one, ("is_registered", "namespaces")) for one in lists["tenants"]},
        "topic": {one["name"]: fields(one, TOPIC_FIELDS) for one in lists["topics"]},
        "assignment": {(one["topic"], one["partition"]): one for one in lists["assignments"]},
    }


def topic_path(name):
    return "/v1/tenants/{}/namespaces/{}/topics/{}".format(*name.split("/"))


class Mirror:
    def __init__(self, api):
        snapshot = api.get("/v1/snapshot")
        self.cursor, self.objects = snapshot["cursor"], index(snapshot)

    def apply(self, api, change):
        kind, name, objects = change["object"], change["name"], self.objects.get(change["object"])
        if kind == "assignment" and change["deleted"]:
            self.objects[kind] = {key: one for key, one in objects.items() if key[0] != name}
        elif kind == "assignment":
            objects[name, change["assignment"]["partition"]] = change["assignment"]
        elif objects is not None and change["deleted"]:
            objects.pop(name, None)
        elif objects is not None:
            path = topic_path(name) if kind == "topic" else f"/v1/{kind}s/{name}"
            [response] = until(lambda: [one for one in [api.send("GET", path)] if one.status_code < 500])
            # Otherwise its deletion follows.
            if response.status_code != 404:
                names = {"node": NODE_FIELDS, "topic": TOPIC_FIELDS, "tenant": ("is_registered", "namespaces")}
                objects[name] = fields(response.json(), names[kind])

    def is_exact(self, api):
        """Applies the changes, and compares the result with the listings and with what the leaders report."""
        page = api.get("/v1/changes", since=self.cursor)
        self.cursor = page["cursor"]
        for change in page["items"]:
            self.apply(api, change)
        listed = index({name: api.items(f"/v1/{name}") for name in ("nodes", "tenants", "topics", "assignments")})
        reported = {
            (name, one["partition"]): [one["leader"], one["leader_epoch"], sorted(one["replicas"])]
            for name in listed["topic"]
            for one in api.items(f"{topic_path(name)}/partitions")
        }
        own = {key: fields(one, ("leader", "leader_epoch", "replicas")) for key, one in listed["assignment"].items()}
        return self.objects == listed and own == reported and all(leader for leader, *_ in own.values())


def test_a_mirror_stays_exact_through_moves_failovers_and_a_change_of_its_node(tmp_path):
    with start_cluster(tmp_path, [{"node_region": region} for region in ("eu", "eu", "us")], shards_count=2) as cluster:
        admin = cluster[1].admin
        assert [node["id"] for node in admin.items("/v1/nodes", region="eu")] == [1, 2]
        admin.post("/v1/tenants", name="early")
        old, mirror = admin.create_topic("implicit/shop/old"), Mirror(admin)
        admin.post("/v1/tenants", name="acme")
        admin.post("/v1/tenants/acme/namespaces", name="shop")
        admin.create_topic("acme/shop/orders", partitions=6)
        single = topic_name(admin.create_topic(replication_factor=1, settings={"require": "region=eu"}))
        admin.delete(old)
        until(lambda: mirror.is_exact(admin))

        [source] = mirror.objects["assignment"][single, 0]["replicas"]
        admin.post("/v1/moves", topic=single, partition=0, from_node=source, to_node=3 - source)
        until(lambda: mirror.is_exact(admin) and mirror.objects["assignment"][single, 0]["replicas"] == [3 - source])

        led = {key: one["leader_epoch"] for key, one in mirror.objects["assignment"].items() if one["leader"] == 3}
        cluster[3].kill()
        until(lambda: admin.get("/v1/nodes/3")["state"] == "dead")
        until(lambda: mirror.is_exact(admin))
        assert all(mirror.objects["assignment"][key]["leader_epoch"] > epoch for key, epoch in led.items())

        until(lambda: mirror.is_exact(cluster[2].admin))
        # The cursor of an older broker says nothing about the leaders.
        mirror.cursor, mirror.objects["assignment"] = re.sub("_[0-9a-f]+", "", mirror.cursor), {}
        until(lambda: mirror.is_exact(cluster[2].admin))
