"""AMQP's definitions and messages under /v1, and the names that applications use."""

import pytest

from support.api import encoded, failure, unique, values
from support.waiting import until


class Vhost:
    def __init__(self, api):
        name = unique("vhost")
        self.api, self.name, self.path = api, f"default/{name}", f"/v1/tenants/default/namespaces/{name}"
        self.amqp = f"{self.path}/amqp"
        api.post(f"{self.amqp}/exchanges", name="events", kind="topic")

    def topic(self, queue):
        return f"{self.path}/topics/{encoded(queue)}"

    def declare(self, queue, arguments=None, source="events"):
        """Declares a queue that gets everything from an exchange, and returns its topic's name."""
        topic = self.api.post(f"{self.amqp}/queues", name=queue, arguments=arguments or {})["topic"]
        self.api.post(f"{self.amqp}/bind", source=source, destination=queue, routing_key="#")
        return topic

    def send(self, action, caller=None, **message):
        return (caller or self.api).send("POST", f"{self.amqp}/{action}", {"exchange": "events", **message})

    def messages(self, queue):
        return self.api.items(f"{self.topic(queue)}/groups/default/messages")

    def caller(self, *grants):
        return self.api.using(self.api.create_key(unique("key"), *(grant.format(self.name) for grant in grants)))


@pytest.fixture
def vhost(api):
    return Vhost(api)


def test_routes_take_and_return_the_names_of_applications(api, vhost):
    stored = vhost.declare("mail/eu:high")
    for topic in (api.get(vhost.topic("mail/eu:high")), *api.items(f"{vhost.path}/topics")):
        assert (topic["name"], topic["amqp_name"]) == (stored, "mail/eu:high")
    assert [one["topic"] for one in api.items("/v1/assignments", topic=f"{vhost.name}/mail/eu:high")] == [stored]

    assert "amqp_name" not in api.get(api.create_topic(f"{vhost.name}/orders"))
    api.post(f"{vhost.path}/groups/orders:sink/reset", to="earliest", topics=["orders"])
    (listed,) = api.items("/v1/groups", topic=f"{vhost.name}/orders")
    for name in (listed["group_id"], listed["name"].split("/")[2]):
        assert api.get(f"{vhost.path}/groups/{name}")["group_id"] == "orders:sink"


def test_a_record_has_its_properties_as_json(vhost):
    vhost.declare("mail")
    properties = {"correlation_id": "4711", "headers": {"nested": {"list": [1, 1.5, None]}}}
    assert vhost.send("publish", routing_key="a.b", properties=properties).json() == {"routed": True}
    expected = {"exchange": "events", "routing_key": "a.b", "properties": properties, "deaths": []}
    assert [one["amqp"] for one in vhost.messages("mail")] == [expected]
    assert vhost.send("publish", exchange="amq.direct").json() == {"routed": False}


def test_a_refused_publish_stores_nothing(api, vhost):
    for queue in ("first", "second"):
        vhost.declare(queue)
    api.patch(vhost.topic("second"), set={"max_batch_bytes": "64KiB"})
    assert vhost.send("publish", vhost.caller("publish:topic:{}/first")).status_code == 403
    assert vhost.send("publish", value="x" * 100_000).status_code == 413
    assert vhost.send("publish", exchange="missing").status_code == 404
    for bad in ({"routing_key": "k" * 256}, {"properties": {"user_id": "other"}}, {"properties": {"colour": "red"}}):
        assert failure(vhost.send("publish", **bad)) == (400, "invalid_request")
    assert vhost.messages("first") + vhost.messages("second") == []


def test_an_exchange_grant_reaches_queues_only_through_that_exchange(vhost):
    vhost.declare("mail")
    caller = vhost.caller("publish:exchange:{}/events", "subscribe:topic:{}/mail")
    assert vhost.send("publish", caller, value="routed").ok
    assert vhost.send("publish", caller, exchange="", routing_key="mail").status_code == 403
    # The routing session is in the pool now, and must not serve this.
    assert caller.send("POST", f"{vhost.topic('mail')}/records", {"records": [{"value": "x"}]}).status_code == 403
    assert values(vhost.messages("mail")) == ["routed"]


def test_a_preview_has_no_trace_of_hidden_queues(vhost):
    topic, _ = vhost.declare("mine"), vhost.declare("secret")
    assert vhost.send("route").json()["total"] == 2
    seen = vhost.send("route", vhost.caller("view:topic:{}/events", "view:topic:{}/mine")).json()
    assert seen == {"items": [{"queue": "mine", "topic": topic, "delayed": False}], "total": 1}
    assert vhost.send("route", vhost.caller("view:topic:{}/mine")).status_code == 403
    assert vhost.messages("mine") == []


def test_a_full_queue_rejects_its_copy_and_dead_letters_it(vhost):
    vhost.declare("dead", source="amq.fanout")
    vhost.declare("roomy")
    limit = {"x-max-length": 1, "x-overflow": "reject-publish-dlx"}
    vhost.declare("full", {**limit, "x-dead-letter-exchange": "amq.fanout"})
    assert vhost.send("publish", value="a").ok
    error = vhost.send("publish", value="b").json()["error"]
    assert (error["kind"], error["applied"]) == ("limit_reached", [0])
    assert values(vhost.messages("roomy")) == ["a", "b"]
    # The rejected copy is listed until it has been dead-lettered.
    until(lambda: values(vhost.messages("full")) == ["a"])
    (letter,) = until(lambda: vhost.messages("dead"))
    assert [(one["queue"], one["reason"]) for one in letter["amqp"]["deaths"]] == [("full", "maxlen")]


def test_a_delayed_exchange_delays(api, vhost):
    api.post(f"{vhost.amqp}/exchanges", name="later", kind="x-delayed-message", arguments={"x-delayed-type": "topic"})
    vhost.declare("mail", source="later")
    message = {"exchange": "later", "properties": {"headers": {"x-delay": 3_600_000}}}
    assert vhost.send("route", **message).json()["items"][0]["delayed"]
    assert vhost.send("publish", **message).ok
    assert [one["state"] for one in vhost.messages("mail")] == ["delayed"]


def test_a_queue_shows_the_policies_in_force(api, vhost):
    vhost.declare("mail")
    path = f"{vhost.amqp}/policies/limit"

    def in_force():
        queue = api.get(f"{vhost.amqp}/queues/mail")
        return queue["policy"], queue["operator_policy"], queue["policy_definition"]

    api.put(path, pattern="^mail", definition={"max-length": 9})
    api.put(f"{path}?operator=true", pattern=".", definition={"max-length": 5})
    assert in_force() == ("limit", "limit", {"max-length": 5})
    assert api.send("PUT", path, {"pattern": "(", "definition": {"max-length": 1}}).status_code == 400
    api.delete(f"{path}?operator=true")
    assert in_force() == ("limit", None, {"max-length": 9})
    assert [one["pattern"] for one in api.items("/v1/amqp/policies", namespace=vhost.name)] == ["^mail"]


def test_grants_and_settings_take_the_names_of_applications(api, vhost):
    stored, _ = vhost.declare("mail:high"), vhost.declare("mail_high")
    caller = vhost.caller("subscribe:topic:{}/mail:high", "read:group:{}/a:*")
    assert set(caller.get("/v1/whoami")["grants"]) == {
        f"subscribe:topic:{stored}",
        f"read:group:{vhost.name}/__k.a_3a*",
    }
    assert [topic["name"] for topic in caller.items("/v1/topics")] == [stored]
    for mistake in ("mail:*", "a,b", "a b", "a ", "", "a:b/c", "t/n/a subscribe:topic:b"):
        response = api.send("POST", "/v1/roles", {"name": unique("role"), "grants": [f"publish:topic:{mistake}"]})
        assert failure(response) == (400, "invalid_name"), mistake

    path = vhost.topic("mail_high")
    api.patch(path, set={"dead_letter": f"{vhost.name}/mail:high"})
    assert failure(api.send("PATCH", path, {"set": {"dead_letter": "mis:spelt"}})) == (400, "invalid_setting")
    assert {one["name"]: one["value"] for one in api.get(path)["settings"]}["dead_letter"] == stored
