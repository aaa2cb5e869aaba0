"""Topics, tenants, principals, consumer groups and settings."""

import pytest

from support.api import encoded, failure, topic_name, unique
from support.waiting import concurrently, until


def names(items):
    return [item["name"] for item in items]


def setting(items, name):
    return next(item for item in items if item["name"] == name)


def test_a_topic_is_created_described_changed_expanded_and_deleted(api):
    topic = api.create_topic(partitions=2, settings={"retention_ms": "1h"})
    collection, name = topic.rsplit("/", 1)
    assert failure(api.send("POST", collection, {"name": name})) == (409, "topic_exists")
    api.publish(topic, {"value": "a", "partition": 1})
    described = api.get(topic)
    assert (described["name"], described["kind"]) == (topic_name(topic), "stream")
    assert [(one["leader"], one["high_watermark"]) for one in described["partitions"]] == [(1, 0), (1, 1)]
    assert {"value": "1h", "origin": "topic"}.items() <= setting(described["settings"], "retention_ms").items()

    change = {"set": {"retention_ms": ""}, "if_version": described["version"]}
    assert api.patch(topic, **change)["version"] > described["version"]
    assert failure(api.send("PATCH", topic, change)) == (412, "version_mismatch")
    assert failure(api.send("PATCH", topic, {"set": {"retention_ms": "soon"}})) == (400, "invalid_setting")
    assert setting(api.get(topic)["settings"], "retention_ms")["origin"] == "default"

    api.post(f"{topic}/partitions", partitions=3)
    assert api.publish(topic, {"value": "b", "partition": 2}) == [{"partition": 2, "offset": 0}]
    api.delete(topic)
    assert failure(api.send("GET", topic)) == (404, "topic_not_found")


def test_a_recreated_topic_is_used_in_place_of_the_deleted_one(api):
    topic = api.create_queue()
    api.publish(topic, "old")
    api.lease(topic)
    api.delete(topic)
    assert failure(api.send("GET", f"{topic}/records")) == (404, "topic_not_found")
    api.create_queue(topic_name(topic))
    assert api.publish(topic, "new") == [{"partition": 0, "offset": 0}]
    assert [message["value"] for message in api.lease(topic)] == ["new"]


def test_a_tenant_and_its_namespaces_are_deleted_only_when_empty(api):
    name = unique("tenant")
    tenant = f"/v1/tenants/{name}"
    api.post("/v1/tenants", name=name, description="<b>old</b>")
    assert failure(api.send("POST", "/v1/tenants", {"name": name})) == (409, "principal_exists")
    api.patch(tenant, description="new")
    api.post(f"{tenant}/namespaces", name="shop")
    topic, key = api.create_topic(f"{name}/shop/orders"), api.create_key(f"{name}/key")
    assert {"description": "new", "is_registered": True}.items() <= api.get(tenant).items()
    assert api.items(f"{tenant}/namespaces") == [{"name": "shop", "topics": 1}]
    for path in (tenant, f"{tenant}/namespaces/shop"):
        assert 400 <= failure(api.send("DELETE", path))[0] < 500
    api.delete(topic)
    api.delete(f"{tenant}/namespaces/shop")
    assert api.items(f"{tenant}/namespaces") == []
    api.delete(tenant)
    assert (api.status(tenant), api.using(key).status("/v1/whoami")) == (404, 401)


def test_a_user_logs_in_with_the_current_password_and_grants(api):
    name, topic = unique("user"), api.create_topic()
    user, grant = f"/v1/users/{name}", f"subscribe:topic:{topic_name(topic)}"
    api.post("/v1/users", name=name, password="first: password")
    old, new = api.using((name, "first: password")), api.using((name, "second password"))
    assert old.get("/v1/whoami")["description"] == f"user {name}"
    assert old.status(f"{topic}/records") == 403
    api.patch(user, grant=[grant])
    assert old.status(f"{topic}/records") == 200
    old.put(f"{user}/password", password="second password")
    assert new.status(f"{topic}/records") == 200
    assert old.status(f"{topic}/records") == 401
    api.patch(user, revoke=[grant])
    assert new.status(f"{topic}/records") == 403
    api.delete(user)
    assert new.status("/v1/whoami") == 401


def test_a_key_has_the_current_grants_of_its_role(api):
    tenant = unique("tenant")
    api.post("/v1/tenants", name=tenant)
    role, name, grant = f"{tenant}/readers", f"{tenant}/app", f"subscribe:topic:{tenant}/shop/*"
    records = api.create_topic(f"{tenant}/shop/orders") + "/records"
    api.post("/v1/roles", name=role)
    app = api.using(api.create_key(name))
    api.patch(f"/v1/api-keys/{encoded(name)}", grant=[f"assume:role:{role}"])
    assert app.status(records) == 403
    api.patch(f"/v1/roles/{encoded(role)}", grant=[grant])
    assert app.status(records) == 200
    identity = app.get("/v1/whoami")
    assert (identity["tenant"], identity["is_anonymous"], grant in identity["grants"]) == (tenant, False, True)
    assert [one for one in api.items("/v1/policies") if one["subject"].startswith(f"{tenant}/")] == [
        {"subject_kind": "api_key", "subject": name, "grants": [f"assume:role:{role}"]},
        {"subject_kind": "role", "subject": role, "grants": [grant]},
    ]
    api.delete(f"/v1/roles/{encoded(role)}")
    assert app.status(records) == 403
    api.delete(f"/v1/api-keys/{encoded(name)}")
    assert app.status(records) == 401


def test_the_last_cluster_manager_cannot_be_deleted(api):
    assert failure(api.send("DELETE", "/v1/api-keys/admin")) == (409, "last_manager")


def test_a_certificate_rule_is_set_and_deleted(api):
    name, key = "uri:spiffe://example.org/checkout", unique("key")
    api.create_key(key)
    api.put(f"/v1/certificate-rules/{encoded(name)}", kind="api_key", principal=key)
    assert {"name": name, "kind": "api_key", "principal": key} in api.items("/v1/certificate-rules")
    api.delete(f"/v1/certificate-rules/{encoded(name)}")
    assert name not in names(api.items("/v1/certificate-rules"))


@pytest.mark.parametrize(
    ("path", "create"),
    [
        ("/v1/topics", lambda api, name: api.create_topic(name)),
        ("/v1/tenants", lambda api, name: api.post("/v1/tenants", name=name)),
        ("/v1/roles", lambda api, name: api.post("/v1/roles", name=name)),
        ("/v1/api-keys", lambda api, name: api.create_key(name)),
        ("/v1/users", lambda api, name: api.post("/v1/users", name=name, password="a password")),
        (
            "/v1/certificate-rules",
            lambda api, name: api.put(f"/v1/certificate-rules/cn:{name}", kind="api_key", principal="first"),
        ),
    ],
)
def test_pages_add_up_to_the_listing(api, path, create):
    for _ in range(3):
        create(api, unique("paged"))
    whole, pages = api.get(path), [api.get(path, limit=2)]
    while pages[-1]["next"] and len(pages) <= len(whole["items"]):
        pages.append(api.get(path, limit=2, after=pages[-1]["next"]))
    assert (len(pages), whole["next"]) == ((len(whole["items"]) + 1) // 2, None)
    assert [item for page in pages for item in page["items"]] == whole["items"]


def test_a_namespace_lists_only_its_own_topics(api):
    tenant = unique("tenant")
    for name in ("sho/a", "shop/a", "shop/b", "shop/c", "shop-2/a", "shops/a"):
        api.create_topic(f"{tenant}/{name}")
    path = f"/v1/tenants/{tenant}/namespaces/shop/topics"
    first = api.get(path, limit=2)
    second = api.get(path, limit=2, after=first["next"])
    assert names(first["items"] + second["items"]) == [f"{tenant}/shop/{name}" for name in "abc"]
    assert second["next"] is None


def test_a_consumer_group_shows_its_lag_and_is_reset_only_without_members(broker, api):
    topic, name = api.create_topic(), unique("billing")
    group = f"/v1/tenants/default/namespaces/default/groups/{name}"
    api.publish(topic, *"abcde")
    offsets = api.post(f"{group}/reset", to="last:2", topics=[topic.rsplit("/", 1)[1]])["items"]
    assert offsets == [{"topic": topic_name(topic), "partition": 0, "offset": 3}]
    assert api.post(f"{group}/reset", to="earliest", dry_run=True)["items"][0]["offset"] == 0
    assert {"state": "empty", "lag": 2}.items() <= api.get(group).items()
    assert f"default/default/{name}" in names(api.items("/v1/groups"))

    with broker.follow(topic_name(topic), "--group", name) as consumer:
        until(lambda: api.get(group)["lag"] == 0)
        [member] = api.get(group)["members"]
        assert member["assigned"] == [{"topic": topic_name(topic), "partition": 0}]
        assert failure(api.send("POST", f"{group}/reset", {"to": "0"})) == (409, "group_not_empty")
        assert failure(api.send("DELETE", group)) == (409, "group_not_empty")
        consumer.terminate()
        until(lambda: api.get(group)["state"] == "empty")
    api.delete(group)
    assert failure(api.send("GET", group)) == (404, "group_not_found")


def test_of_concurrent_settings_changes_with_one_version_exactly_one_wins(cluster):
    name, admin = "limits.topics_per_request", cluster[1].admin
    version = admin.get("/v1/settings")["version"]

    def change(node):
        return cluster[node].admin.send("PATCH", "/v1/settings", {"set": {name: f"200{node}"}, "if_version": version})

    responses = dict(zip(cluster, concurrently(change, cluster), strict=True))
    [winner] = [node for node, response in responses.items() if response.ok]
    current = responses.pop(winner).json()["version"]
    for response in responses.values():
        assert (*failure(response), response.json()["error"]["version"]) == (412, "version_mismatch", current)
    cluster.sync()
    for node in cluster.values():
        changed = setting(node.admin.items("/v1/settings"), name)
        assert (changed["value"], changed["from"], changed["default_value"]) == (f"200{winner}", "catalog", "1000")
    assert failure(admin.send("PATCH", "/v1/settings", {"set": {name: "0"}})) == (400, "invalid_setting")
    admin.patch("/v1/settings", set={name: ""})
    assert setting(admin.items("/v1/settings"), name)["value"] == "1000"
