"""RabbitMQ's management API and the import of definitions. A test that takes `either` must also pass on RabbitMQ."""

import base64
import hashlib
from dataclasses import replace
from functools import reduce
from operator import getitem

import pytest
from pika.spec import Basic, Queue

from harness.management import Api
from harness.peer import Peer, closes
from support import brokers
from support.waiting import unique, until

PASSWORD = "correct horse"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
ON_RABBITMQ = [pytest.mark.full, pytest.mark.xdist_group("rabbitmq")]


def user_entry(algorithm="sha256", tags=()):
    salted = b"salt" + hashlib.new(algorithm, b"salt" + PASSWORD.encode()).digest()
    return {
        "name": unique("user"),
        "password_hash": base64.b64encode(salted).decode(),
        "hashing_algorithm": f"rabbit_password_hashing_{algorithm}",
        "tags": list(tags),
    }


RESOURCES = {
    "queues/VHOST/jobs": {"durable": True, "auto_delete": False, "arguments": {"x-queue-type": "classic"}},
    "exchanges/VHOST/events": {"type": "topic", "durable": True, "arguments": {"list": [1, "a"]}},
    "policies/VHOST/ttl": {"pattern": "s$", "apply-to": "all", "priority": 2, "definition": {"message-ttl": 600000}},
    "operator-policies/VHOST/cap": {"pattern": ".*", "apply-to": "queues", "definition": {"max-length": 9}},
}


def provision(api):
    for path, body in RESOURCES.items():
        api.call("PUT", path, body)
    api.call("POST", "bindings/VHOST/e/events/q/jobs", {"routing_key": "job.#"})


@pytest.mark.parametrize("path", RESOURCES)
def test_a_resource_reads_back_until_it_is_deleted(either, path):
    assert [either.status("PUT", path, RESOURCES[path]) for _ in range(2)] == [201, 204]
    assert either.get(path).items() >= RESOURCES[path].items()
    assert [either.status("DELETE", path) for _ in range(2)] == [204, 404]
    assert either.request("GET", path) == (404, {"error": "Object Not Found", "reason": "Not Found"})


def test_the_location_of_a_binding_identifies_it(either):
    either.declare("jobs")
    base, locations = "bindings/VHOST/e/amq.topic/q", []
    for body in ({}, {"routing_key": "a.#/b c~é"}, {"arguments": {"a": 1}}, {"arguments": {"a": "1"}}):
        assert either.status("POST", f"{base}/jobs", body) == 201
        locations.append(either.location)
        assert either.get(f"{base}/{either.location}").items() >= body.items()
    assert locations[:2] == ["jobs/~", "jobs/a.%2523%252Fb%2Bc%257E%25C3%25A9"]
    assert [either.status("DELETE", f"{base}/{location}") for location in locations] == [204] * 4
    assert [binding["source"] for binding in either.get("queues/VHOST/jobs/bindings")] == [""]


def test_queues_are_filtered_sorted_and_paged(either):
    either.declare("mail-1", "mail-2", "mail-3", "other")
    page = either.get("queues/VHOST?page=2&page_size=2&use_regex=true&name=%5EMAIL&columns=name")
    assert page.pop("items") == [{"name": "mail-3"}]
    assert page == {"page": 2, "page_size": 2, "page_count": 2, "item_count": 1, "filtered_count": 3, "total_count": 4}
    either.publish("mail-2")
    longest = "queues/VHOST?page=1&page_size=1&sort=messages&sort_reverse=true&columns=name,messages"
    until(lambda: either.get(longest)["items"] == [{"name": "mail-2", "messages": 1}])


def test_a_monitoring_user_reads_lengths_and_rates_but_no_messages(either):
    either.declare("jobs")
    user = user_entry(tags=["monitoring"])
    either.call("PUT", f"users/{user['name']}", user)
    scaler = either.using(user=user["name"], password=PASSWORD)
    assert scaler.status("GET", "queues/VHOST?page=1") == 401
    either.call("PUT", f"permissions/VHOST/{user['name']}", dict.fromkeys(EVERYTHING, ""))

    def has_traffic():
        either.publish("jobs")
        queue = scaler.get("queues/VHOST/jobs")
        return queue.get("messages") and queue.get("message_stats", {}).get("publish_details", {}).get("rate")

    until(has_traffic)
    for request in [
        ("POST", "queues/VHOST/jobs/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}),
        ("DELETE", "queues/VHOST/jobs/contents"),
        ("DELETE", "queues/VHOST/jobs"),
        ("DELETE", "vhosts/VHOST"),
        ("PUT", "policies/VHOST/ttl", RESOURCES["policies/VHOST/ttl"]),
        ("PUT", f"permissions/VHOST/{user['name']}", EVERYTHING),
        ("GET", "definitions"),
    ]:
        assert scaler.status(*request) == 401, request


@pytest.mark.parametrize("tag", ["", "impersonator", "management", "monitoring", "policymaker", "administrator"])
def test_tags_decide_who_may_use_each_part_of_the_api(either, tag):
    user = user_entry(tags=tag.split())
    either.call("PUT", f"users/{user['name']}", user)
    either.call("PUT", f"permissions/VHOST/{user['name']}", EVERYTHING)
    own = either.using(user=user["name"], password=PASSWORD)
    provision(either)
    ordinary = [("GET", path) for path in ("whoami", "overview", "queues/VHOST", "policies/VHOST")]
    administrative = [("GET", path) for path in ("definitions/VHOST", "vhosts/VHOST", "operator-policies/VHOST/cap")]
    for requests, is_allowed in [
        ([("GET", "health/checks/is-in-service")], True),
        ([*ordinary, ("PUT", "queues/VHOST/new", {"durable": True})], tag not in ("", "impersonator")),
        ([("GET", "parameters"), ("GET", "policies/VHOST/ttl")], tag in ("policymaker", "administrator")),
        ([*administrative, ("POST", "definitions/VHOST", {"queues": []})], tag == "administrator"),
    ]:
        statuses = [own.status(*request) for request in requests]
        assert all(status < 300 if is_allowed else status == 401 for status in statuses), (requests, statuses)


def test_a_deny_rule_does_not_replace_a_tag(api, managed):
    user = user_entry()
    api.call("PUT", f"users/{user['name']}", user)
    api.call("PUT", f"permissions/VHOST/{user['name']}", EVERYTHING)
    for grant, status in [("deny-all:topic:payroll", 401), ("view:topic:orders", 200)]:
        managed.cli("user", "grant", user["name"], grant)
        assert api.using(user=user["name"], password=PASSWORD).status("GET", "whoami") == status


def test_a_publisher_of_the_default_exchange_checks_that_a_queue_exists(either):
    either.declare("jobs")
    user, permissions = user_entry(), {"configure": "", "write": "^amq\\.default$", "read": ""}
    either.call("PUT", f"users/{user['name']}", user)
    either.call("PUT", f"permissions/VHOST/{user['name']}", permissions)
    with Peer(replace(either.endpoint, user=user["name"], password=PASSWORD)) as peer:
        assert peer.channel().inspect("jobs") == (0, 0)
        with closes(404):
            peer.channel().inspect("missing")
        for method in (Queue.Purge, Queue.Delete, Basic.Get, Basic.Consume):
            with closes(403):
                peer.channel().call(method(queue="jobs"))


def test_get_settles_as_requested(either):
    either.declare("jobs")
    assert [either.publish(key, "é", headers={"a": 1}) for key in ("jobs", "jobs", "none")] == [True, True, False]
    expected = {"exchange": "", "routing_key": "jobs", "properties": {"headers": {"a": 1}}, "message_count": 1}
    expected |= {"payload": "é", "payload_bytes": 2, "payload_encoding": "string", "redelivered": False}
    assert either.take("jobs", "ack_requeue_true", 1) == [expected]
    assert [message["redelivered"] for message in either.take("jobs")] == [True, False]
    either.publish("jobs")
    assert either.status("DELETE", "queues/VHOST/jobs?if-empty=true") == 400
    either.call("DELETE", "queues/VHOST/jobs/contents")
    assert either.status("DELETE", "queues/VHOST/jobs?if-empty=true") == 204


def test_invalid_requests_change_nothing(either):
    provision(either)
    before = either.get("definitions/VHOST")
    for status, *request in [
        (400, "PUT", "queues/VHOST/jobs", {"durable": False}),
        (401, "PUT", "queues/VHOST/amq.x", {"durable": True}),
        (400, "PUT", "exchanges/VHOST/new", {"type": "unknown"}),
        (400, "DELETE", "exchanges/VHOST/events?if-unused=true"),
        (401, "DELETE", "exchanges/VHOST/amq.direct"),
        (404, "POST", "bindings/VHOST/e/events/q/none", {}),
        (400, "PUT", "policies/VHOST/ttl", {"pattern": "(", "definition": {"max-length": 1}}),
        (400, "PUT", "policies/VHOST/ttl", {"pattern": "a", "definition": {"unknown": 1}}),
        (400, "PUT", "policies/VHOST/ttl", {"pattern": "a"}),
        (400, "PUT", "permissions/VHOST/nobody", EVERYTHING),
        (400, "POST", "queues/VHOST/jobs/get", {}),
        (400, "GET", "queues/VHOST?page=9"),
        (400, "GET", "queues/VHOST?page=1&page_size=501"),
        (400, "GET", "queues/VHOST?page=1&use_regex=true&name=("),
        (404, "GET", "queues/misspelt?page=1"),
    ]:
        seen, error = either.request(*request)
        assert (seen, sorted(error or ())) == (status, ["error", "reason"]), (request, error)
    assert either.get("definitions/VHOST") == before


def test_an_export_restores_a_deleted_vhost(either):
    provision(either)
    export = either.get("definitions/VHOST")
    assert [either.status(method, "vhosts/VHOST") for method in ("DELETE", "GET", "PUT")] == [204, 404, 201]
    assert either.status("POST", "definitions/VHOST", export) == 204
    assert either.get("definitions/VHOST") == export


def test_health_checks_pass_on_a_healthy_node(either):
    port = either.endpoint.address.split(":")[1]
    for check in ("alarms", "virtual-hosts", "is-in-service", "node-is-quorum-critical", f"port-listener/{port}"):
        assert either.get(f"health/checks/{check}")["status"] == "ok"
    assert either.get("aliveness-test/VHOST") == {"status": "ok"}
    assert either.status("GET", "health/checks/protocol-listener/mqtt") == 503
    assert [(node["name"], node["running"]) for node in either.get("nodes")] == [(either.get("overview")["node"], True)]


@pytest.mark.parametrize("is_hashed", [False, True])
def test_reapplying_the_same_state_keeps_consumers(either, is_hashed):
    user = user_entry() if is_hashed else {"name": unique("user"), "password": PASSWORD, "tags": ""}

    def apply():
        provision(either)
        either.call("PUT", f"users/{user['name']}", user)
        either.call("PUT", f"permissions/VHOST/{user['name']}", EVERYTHING)

    apply()
    with Peer(replace(either.endpoint, user=user["name"], password=PASSWORD)) as peer:
        channel = peer.channel()
        channel.consume("jobs")
        apply()
        either.publish("job.new", "after", "events")
        assert channel.event().body == b"after"
        assert channel.inspect("jobs") == (0, 1)


def test_a_password_is_replaced_or_removed(either):
    name = unique("user")
    for body, statuses in [
        ({"password": PASSWORD}, [200, 401]),
        ({"password": "another one"}, [401, 200]),
        ({}, [401, 401]),
    ]:
        either.call("PUT", f"users/{name}", {"tags": "management", **body})
        logins = [either.using(user=name, password=password) for password in (PASSWORD, "another one")]
        assert [login.status("GET", "whoami") for login in logins] == statuses


@pytest.mark.parametrize("algorithm", ["sha256", "sha512"])
def test_an_imported_user_keeps_its_password_and_permissions(either, algorithm):
    user = user_entry(algorithm)
    permissions = {"user": user["name"], "vhost": either.endpoint.vhost, "configure": "^own/", "write": "", "read": ""}
    assert either.status("POST", "definitions", {"users": [user], "permissions": [permissions]}) == 204
    assert either.get(f"users/{user['name']}/permissions") == [permissions]
    with Peer(replace(either.endpoint, user=user["name"], password=PASSWORD)) as peer:
        peer.channel().declare("own/jobs")
        with closes(403):
            peer.channel().declare("other")


def test_an_import_never_widens_access(api, managed):
    users = old, restricted, namesake, aliased = user_entry("md5"), user_entry(), user_entry(), user_entry()
    managed.cli("user", "create", namesake["name"], "--grant", "manage:cluster:*", stdin="another one")
    guest, vhost = user_entry() | {"name": "guest"}, api.endpoint.vhost
    scopes = [(user, vhost) for user in (old, restricted, namesake, guest)] + [(aliased, "/shop")]
    definitions = {
        "vhosts": [{"name": "shop"}],
        "users": [*users, guest],
        "permissions": [{"user": user["name"], "vhost": name, **EVERYTHING} for user, name in scopes],
        "topic_permissions": [{"user": restricted["name"], "vhost": vhost, "exchange": "e", "write": "^a", "read": ""}],
    }
    before = api.get("permissions")
    status, report = api.request("POST", "definitions", definitions)
    assert (status, report["users"], len(report["failed"]), len(report["unsupported"])) == (400, 2, 8, 2), report
    assert api.get("permissions") == before
    for user in (old, namesake, guest):
        assert api.using(user=user["name"], password=PASSWORD).status("GET", "whoami") == 401


def test_a_tenant_manages_only_its_own_users_and_vhosts(api, managed):
    tenant = unique("tenant")
    managed.cli("tenant", "create", tenant)
    key = managed.cli("key", "create", f"{tenant}/admin", "--grant", f"manage:tenant:{tenant}").strip()
    own = api.using(password=key).in_new_vhost()
    own.call("PUT", "users/ann", {"password": PASSWORD, "tags": "management"})
    own.call("PUT", "permissions/VHOST/ann", EVERYTHING)
    assert own.get("permissions") == [{"user": "ann", "vhost": own.endpoint.vhost, **EVERYTHING}]
    assert [vhost["name"] for vhost in own.get("vhosts")] == ["/", own.endpoint.vhost]
    assert own.status("PUT", "permissions/default%2Fdefault/ann", EVERYTHING) == 400


def test_a_vhost_with_a_stream_is_not_deleted(api, managed):
    api.declare("jobs")
    managed.topic(name=f"{api.endpoint.vhost}/log")
    assert [api.status("DELETE", "vhosts/VHOST"), api.status("GET", "queues/VHOST/jobs")] == [400, 200]


def test_an_unknown_length_is_an_error(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        api = Api.of(cluster.nodes[1])
        api.declare("jobs")
        api.publish("jobs")
        cluster.nodes[3].kill()
        until(lambda: api.status("GET", "health/checks/node-is-quorum-critical") == 503)
        until(lambda: api.request("GET", "queues/VHOST/jobs")[1].get("messages") == 1)
        cluster.nodes[2].kill()
        until(lambda: api.status("GET", "queues/VHOST/jobs") == 503)
        assert api.status("GET", "queues/VHOST?page=1") == 503
        assert [row["name"] for row in api.get("queues/VHOST?page=1&partial=true")["items"]] == ["jobs"]
        until(lambda: api.get("queues/VHOST?columns=state,messages") == [{"state": "unknown"}])


def test_a_policy_error_names_the_value_and_its_type(api):
    for kind, definition, reason in [
        ("policies", {"max-length": "5"}, "max-length: the string '5' is not"),
        ("policies", {"max-length": 1.5}, "max-length: a fraction, a list or a table is not"),
        ("policies", {"alternate-exchange": 7}, "alternate-exchange: 7 is not a string"),
        ("policies", {"unknown": 1}, "the key 'unknown' is not supported; use "),
        ("operator-policies", {"dead-letter-exchange": "x"}, "is not supported in an operator policy; use "),
    ]:
        status, error = api.request("PUT", f"{kind}/VHOST/bad", {"pattern": ".*", "definition": definition})
        assert (status, api.get(f"{kind}/VHOST")) == (400, [])
        assert reason in error["reason"]


def test_a_quota_refusal_is_a_bad_request(api, managed):
    managed.cli("tenant", "create", tenant := unique("tenant"))
    managed.cli("tenant", "quota", tenant, "partitions=1")
    limited = api.using(vhost=f"{tenant}/default")
    limited.declare("first")
    status, error = limited.request("PUT", "queues/VHOST/second", {"durable": True})
    assert (status, error["error"]) == (400, "bad_request")
    assert "quota" in error["reason"]
    assert limited.get("queues/VHOST?columns=name") == [{"name": "first"}]


def test_messages_include_dead_letters_that_wait_for_their_target(api):
    for name, arguments in [
        ("full", {"x-max-length": 1, "x-overflow": "reject-publish"}),
        ("jobs", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full"}),
    ]:
        api.call("PUT", f"queues/VHOST/{name}", {"durable": True, "arguments": arguments})
        api.publish(name)
    api.take("jobs", "reject_requeue_false")
    counts = "queues/VHOST/jobs?columns=messages,messages_ready,messages_unacknowledged"
    assert api.get(counts) == {"messages": 1, "messages_ready": 0, "messages_unacknowledged": 0}
    assert api.get("vhosts/VHOST")["messages"] == 2
    api.take("full", count=1)
    until(lambda: [queue["messages"] for queue in api.get("queues/VHOST")] == [1, 0])


def test_the_detailed_listing_has_the_replicas_of_a_quorum_queue(either):
    name, node = unique("queue"), either.get("overview")["node"]
    either.call("PUT", f"queues/VHOST/{name}", {"durable": True, "arguments": {"x-queue-type": "quorum"}})
    expected = {"name": name, "leader": node, "members": [node]}
    until(lambda: expected in either.get("queues/detailed?columns=name,leader,members"))


def test_a_user_with_a_native_grant_is_not_without_permissions(api, managed):
    unused, permitted, native = names = [unique("user") for _ in range(3)]
    for name in names:
        api.call("PUT", f"users/{name}", {"tags": "management"})
    api.call("PUT", f"permissions/VHOST/{permitted}", EVERYTHING)
    managed.cli("user", "grant", native, "publish:topic:orders")
    assert [user["name"] for user in api.get("users/without-permissions") if user["name"] in names] == [unused]


def test_responses_have_the_types_that_keda_and_rabbitmqadmin_decode(api):
    def check(row, fields):
        for kind, names in fields.items():
            for name in names.split():
                assert type(reduce(getitem, name.split("."), row)) is kind, name

    declared = {str: "name vhost type", bool: "durable auto_delete", dict: "arguments"}
    scaled = {
        int: "messages messages_ready messages_unacknowledged",
        float: "message_stats.publish_details.rate message_stats.deliver_get_details.rate",
    }
    sections = "parameters policies queues exchanges bindings"
    required = {
        "overview": {str: "cluster_name node rabbitmq_version product_name product_version"},
        "vhosts": {str: "name", dict: "metadata"},
        "queues/VHOST": declared | {bool: "durable auto_delete exclusive"},
        "queues/VHOST/jobs": scaled,
        "exchanges/VHOST": declared,
        "bindings/VHOST": {str: "vhost source destination destination_type routing_key", dict: "arguments"},
        "policies/VHOST": {str: "name vhost pattern apply-to", int: "priority", dict: "definition"},
        "users": {str: "name password_hash", list: "tags"},
        "permissions": {str: "user vhost configure write read"},
        "consumers/VHOST": {
            str: "consumer_tag queue.name queue.vhost",
            bool: "active ack_required exclusive",
            int: "prefetch_count consumer_timeout",
            dict: "arguments",
        },
        "definitions": {list: f"{sections} users vhosts permissions"},
        "definitions/VHOST": {list: sections, str: "metadata.default_queue_type"},
    }
    provision(api)
    api.call("PUT", f"users/{(user := unique('user'))}", {"tags": ""})
    api.call("PUT", f"permissions/VHOST/{user}", EVERYTHING)
    with Peer(api.endpoint) as peer:
        peer.channel().consume("jobs")
        channel = api.get("consumers/VHOST")[0]["channel_details"]
        check(channel, {str: "name connection_name node peer_host user", int: "number peer_port"})
        # An idle queue has no rates until its leader has a complete sample.
        until(lambda: "publish_details" in api.get("queues/VHOST/jobs")["message_stats"])
        for path, fields in required.items():
            response = api.get(path)
            check(response[0] if isinstance(response, list) else response, fields)
    page = api.get("queues/VHOST?page=1&use_regex=true&pagination=false&name=%5Ejob&page_size=100")
    assert page["page_count"] == 1
    check(page["items"][0], scaled)


def assert_within(ours, theirs, path):
    """RabbitMQ has each of our fields with the same value, or with the same type if it depends on the server."""
    if path.endswith(("vhost", "node", "rate", "timeout")) or "channel_details." in path:
        assert type(ours) is type(theirs), path
    elif isinstance(ours, dict):
        for name in ours.keys() - {"topic"}:
            assert_within(ours[name], theirs[name], f"{path}.{name}")
    elif isinstance(ours, list):
        for one, other in zip(ours, theirs, strict=True):
            assert_within(one, other, path)
    else:
        assert ours == theirs, path


@pytest.mark.full
@pytest.mark.xdist_group("rabbitmq")
def test_fields_equal_those_of_rabbitmq(api, reference):
    def observe(server):
        def is_sampled():
            queue = server.get("queues/VHOST/jobs")
            has_rates = {"publish_details", "deliver_get_details"} <= queue.get("message_stats", {}).keys()
            # RabbitMQ samples a queue's policy apart from its counts.
            is_complete = queue.get("messages") == 3 and has_rates and "policy" in queue
            return is_complete and queue["consumer_details"][0]["channel_details"]

        provision(server)
        with Peer(server.endpoint) as peer:
            channel = peer.channel()
            channel.call(Basic.Qos(prefetch_count=1))
            channel.consume("jobs", consumer_tag="worker")
            for _ in range(3):
                server.publish("job.new", exchange="events")
            until(is_sampled)
            return {path: server.get(path) for path in [*RESOURCES, "bindings/VHOST", "consumers/VHOST"]}

    assert_within(observe(api), observe(reference), "")
