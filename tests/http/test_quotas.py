"""Tenants' quotas over HTTP and the command line."""

import json

import pytest

from support.api import failure, topic_name, unique
from support.waiting import until

# At the lowest rate, this takes minutes to pay for.
LARGE = "x" * 500_000


@pytest.fixture
def tenant(api):
    name = unique("tenant")
    api.post("/v1/tenants", name=name)
    return name


def limit(api, tenant, **limits):
    api.patch(f"/v1/tenants/{tenant}/quotas", limits=limits)


def wait_for_metric(api, series):
    def values():
        lines = api.send("GET", "/metrics").text.splitlines()
        return [float(line.split()[-1]) for line in lines if line.startswith(series)]

    until(lambda: any(values()))


def rejection(request):
    """Repeats a request until it fails. Each shard has its own burst."""
    return until(lambda: [response for response in [request()] if not response.ok])[0]


@pytest.mark.parametrize("rate", ["publish_rate", "read_rate"])
def test_an_exhausted_rate_rejects_whole_requests_with_429(api, tenant, rate):
    topic = api.create_topic(f"{tenant}/shop/orders")
    api.publish(topic, {"value": LARGE})
    limit(api, tenant, **{rate: 1_000})
    method, body = ("POST", {"records": [{"value": LARGE}] * 3}) if rate == "publish_rate" else ("GET", None)
    response = rejection(lambda: api.send(method, f"{topic}/records", body))
    assert failure(response) == (429, "limit_reached")
    assert int(response.headers["Retry-After"]) > 60
    assert rate in response.text
    wait_for_metric(api, f'lockgate_quota_exceeded_total{{quota="{rate}"}}')
    assert "applied" not in response.json()["error"]
    limit(api, tenant, **{rate: None})
    assert api.send(method, f"{topic}/records", body).ok


def test_a_short_debt_delays_publishes_and_searches(api, tenant):
    topic = api.create_topic(f"{tenant}/shop/orders")
    limit(api, tenant, publish_rate=1_000_000, read_rate=1_000_000)
    for _ in range(5):
        api.publish(topic, {"value": LARGE})
    pages = [api.get(f"{topic}/records/search", contains="absent")]
    while pages[-1]["next"]:
        pages.append(api.get(f"{topic}/records/search", contains="absent", after=pages[-1]["next"]))
    assert len(pages) > 1
    assert sum(page["searched_records"] for page in pages) == 5


def test_a_full_tenant_frees_space_by_settling_and_deleting(api, tenant):
    queue, cache = api.create_queue(f"{tenant}/shop/jobs"), api.create_topic(f"{tenant}/shop/cache", kind="cache")
    entry = f"{cache}/cache/entry"
    api.publish(queue, {"value": LARGE})
    api.put(entry, key="k", value="v")
    limit(api, tenant, stored_bytes=400_000)

    def publish():
        return api.send("POST", f"{queue}/records", {"records": [{"value": "v"}]})

    assert failure(rejection(publish)) == (403, "quota_exceeded")
    wait_for_metric(api, "lockgate_quota_full_tenants")
    assert "stored_bytes" in rejection(lambda: api.send("PUT", entry, {"key": unique("k"), "value": "v"})).text
    assert api.get(entry, key="k")["value"] == "v"
    assert api.delete(f"{entry}?key=k")["existed"]
    api.settle(queue, api.lease(queue, max_messages=1_000, wait_ms=5_000))
    until(lambda: publish().ok)


def test_the_command_line_limits_partitions(broker, tenant):
    listed = json.loads(broker.cli("tenant", "quota", tenant, "partitions=3", "publish_rate=2MiB/s", "--json"))
    assert {one["name"]: one["limit"] for one in listed if one["limit"]} == {"partitions": 3, "publish_rate": 2 << 20}
    broker.cli("topic", "create", f"{tenant}/a/first", "--partitions", 2)
    for command in (["create", f"{tenant}/b/second"], ["alter", f"{tenant}/a/first"]):
        assert "uses 2 of its partitions quota of 3" in broker.try_cli("topic", *command, "--partitions", 4).stderr
    broker.cli("tenant", "quota", tenant, "partitions=none")
    broker.cli("topic", "create", f"{tenant}/b/second", "--partitions", 4)
    for wrong, hint in [("speed=1", "publish_rate"), ("read_rate=fast", "10MiB/s"), ("read_rate=0", "at least 1000")]:
        assert hint in broker.try_cli("tenant", "quota", tenant, wrong).stderr


def test_min_ack_makes_a_producer_without_acknowledgements_see_errors(broker, api, tenant):
    topic = api.create_topic(f"{tenant}/shop/orders", settings={"min_ack": "quorum"})
    limit(api, tenant, stored_bytes=0)
    assert "stored_bytes quota" in broker.try_cli("produce", topic_name(topic), "--ack", "none", stdin="v\n").stderr


def test_a_lease_that_exhausts_the_rate_returns_all_that_it_takes(api, tenant):
    def leases_all():
        limit(api, tenant, read_rate=None)
        queue = api.create_queue(f"{tenant}/shop/{unique('jobs')}", partitions=3)
        api.publish(queue, *({"value": "x" * 10_000, "partition": partition} for partition in range(3)))
        limit(api, tenant, read_rate=1_000)
        return len(api.lease(queue, max_messages=3)) == 3

    # A slow machine may skip a partition.
    until(leases_all)


def test_a_keys_rate_rejects_only_its_own_requests(api):
    topic, name = api.create_topic(), unique("key")
    limited = api.using(api.create_key(name, "publish:topic:*"))
    api.patch(f"/v1/api-keys/{name}/quotas", limits={"publish_rate": 1_000})
    response = rejection(lambda: limited.send("POST", f"{topic}/records", {"records": [{"value": LARGE}]}))
    assert failure(response) == (429, "limit_reached")
    assert f"lockgate key quota {name} publish_rate" in response.text
    api.publish(topic, {"value": LARGE})
    assert limited.items(f"/v1/api-keys/{name}/quotas")[0]["limit"] == 1_000
    assert [one["quotas"] for one in api.items("/v1/api-keys") if one["name"] == name] == [{"publish_rate": 1_000}]
    assert api.send("PATCH", "/v1/users/absent/quotas", {"limits": {"connections": 1}}).status_code == 404
