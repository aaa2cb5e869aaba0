"""The objects that the matrix's requests act on."""

import json
from string import Template

from support.api import encoded, topic_path
from support.oidc import Tenant
from support.waiting import until

from .operations import BINDING, POLICY
from .principals import OTHER, OWN, PASSWORD, SCOPES, TOKEN, create_credentials

COLLECTIONS = {"user": "/v1/users", "api_key": "/v1/api-keys", "role": "/v1/roles"}
# The names of the objects that exist. The other kinds are named `victim`.
NAMES = {
    "stream": "orders",
    "cache": "sessions",
    "spare_topic": "spare",
    "amqp": "routed",
    **dict.fromkeys(["topic", "work_group", "message", "dead_letter"], "jobs"),
}


class World:
    """A cluster with the matrix's tenants, principals and topics."""

    def __init__(self, cluster, provider):
        self.cluster, admin = cluster, cluster[1].admin
        self.tenant = Tenant(admin, provider.issuer(), OWN.tenant)
        Tenant(admin, provider.issuer(), OTHER.tenant)
        # It keeps every node from being removed.
        admin.create_topic("replicated", replication_factor=3)
        for scope in SCOPES:
            admin.create_topic(scope.topic("orders"), replication_factor=1)
            admin.create_topic(scope.topic("sessions"), kind="cache", replication_factor=1)
            admin.create_topic(scope.topic("failed"), kind="queue", replication_factor=1)
            settings = {"dead_letter": scope.topic("failed")}
            admin.create_topic(scope.topic("jobs"), kind="queue", replication_factor=1, settings=settings)
        self.clients = {}
        for principal, credentials in create_credentials(admin, self.tenant).items():
            self.log_in(principal, credentials)
        cluster.sync()

    def log_in(self, principal, credentials):
        self.clients[principal] = {node: broker.admin.using(credentials) for node, broker in self.cluster.items()}

    def renew_token(self):
        self.cluster.sync()
        self.log_in(TOKEN, self.tenant.token())

    def nodes(self, needs, scope):
        """The leader of the partition or of the catalog, and a node that forwards to it."""
        admin = self.cluster[1].admin
        if NAMES.get(needs) in ("jobs", "orders", "sessions"):
            leader = until(lambda: admin.leader(topic_path(scope.topic(NAMES[needs]))))
        else:
            leader = until(lambda: admin.get("/v1/cluster")["catalog_leader"])
        return {"direct": leader, "forwarded": leader % len(self.cluster) + 1}


class Target:
    """An operation's object in a scope, as one node sees it."""

    def __init__(self, world, node, operation, scope):
        self.world, self.node, self.operation, self.scope = world, node, operation, scope
        self.admin, self.kind = world.cluster[node].admin, operation.needs
        own = {"tenant": scope.tenant, "node": "3" if scope == OWN else "2"}
        self.name = {**NAMES, **own}.get(self.kind, "victim")
        self.missing = "4711" if self.kind == "node" else "nonesuch"
        self.extra = {"issuer": world.tenant.issuer.url, "subject_token": world.tenant.issuer.token(), "receipt": ""}

    def fill(self, template, name=None):
        name, scope = name or self.name, self.scope
        variables = {"name": name, "principal": scope.principal(name), "topic": scope.topic(name), **vars(scope)}
        if isinstance(template, str):
            return Template(template).substitute(variables, **self.extra)
        return json.loads(self.fill(json.dumps(template), name))

    def request(self, method, path, name=None):
        """The arguments of `Api.send`."""
        parameters = self.fill({"tenant": "$tenant", "namespace": "$namespace", **(self.operation.path or {})}, name)
        path = path.format(**{key: encoded(value) for key, value in parameters.items()})
        body, query = self.fill(self.operation.body, name), self.fill(self.operation.query, name)
        return {"method": method, "path": path, "body": body, "params": query, "stream": path == "/v1/events"}

    def ensure(self, method, path, body=None):
        response = self.admin.send(method, self.fill(path), self.fill(body))
        assert response.ok or response.status_code == (404 if method == "DELETE" else 409), response.text

    def create(self):
        """Creates the object unless it exists."""
        namespace, topic = "/v1/tenants/$tenant/namespaces/$namespace", topic_path(self.scope.topic(self.name))
        match self.kind:
            case "user":
                if self.admin.send("PATCH", f"/v1/users/{encoded(self.fill('$principal'))}", {}).status_code == 404:
                    self.ensure("POST", "/v1/users", {"name": "$principal", "password": PASSWORD})
            case "api_key" | "role":
                self.ensure("POST", COLLECTIONS[self.kind], {"name": "$principal"})
            case "rule":
                self.ensure("PUT", "/v1/certificate-rules/cn:$name", {"kind": "api_key", "principal": "admin"})
            case "spare_tenant":
                self.ensure("POST", "/v1/tenants", {"name": "$name"})
            case "namespace":
                self.ensure("POST", "/v1/tenants/$tenant/namespaces", {"name": "$name"})
            case "provider":
                settings = {**self.world.tenant.settings, "audience": "victim"}
                self.ensure("PUT", "/v1/tenants/$tenant/identity-providers/$name", settings)
            case "node":
                self.ensure("POST", "/v1/nodes/$name/resume")
            case "spare_topic":
                self.delete()
                self.ensure("POST", f"{namespace}/topics", {"name": "$name", "replication_factor": 1})
            case "consumer_group":
                self.ensure("POST", f"{namespace}/groups/$name/reset", {"to": "latest", "topics": ["orders"]})
            case "amqp":
                self.ensure("POST", f"{namespace}/amqp/exchanges", {"name": "$name", "kind": "direct"})
                self.ensure("POST", f"{namespace}/amqp/queues", {"name": "$name"})
                self.ensure("POST", f"{namespace}/amqp/bind", BINDING)
                self.ensure("PUT", f"{namespace}/amqp/policies/$name", POLICY)
                # Any grant allows a request that changes nothing, so what the requests create must not exist.
                self.ensure("POST", f"{namespace}/amqp/unbind", {**BINDING, "routing_key": "new"})
                for kind in ("exchanges", "queues"):
                    self.ensure("DELETE", f"{namespace}/amqp/{kind}/$name-new")
            case "cache":
                self.ensure("PUT", f"{topic}/cache/entry", {"key": "k", "value": "1"})
            case "work_group":
                self.ensure("POST", f"{topic}/groups", {"name": "audit"})
            case "message":
                self.ensure("POST", f"{topic}/groups", {"name": "audit"})
                self.admin.publish(topic, "job")
                self.extra["receipt"] = self.admin.lease(topic, "audit", wait_ms=10_000)[0]["receipt"]
            case "dead_letter" if not self.admin.items(f"{topic}/dead-letters"):
                self.admin.publish(topic, "job")
                self.admin.settle(topic, self.admin.lease(topic, wait_ms=10_000), action="fail")
                until(lambda: self.admin.items(f"{topic}/dead-letters"))
            case None if self.operation.query:
                self.extra["cursor"] = self.admin.get("/v1/snapshot")["cursor"]

    def delete(self):
        paths = {
            "spare_tenant": "/v1/tenants/$name",
            "namespace": "/v1/tenants/$tenant/namespaces/$name",
            "spare_topic": topic_path(self.scope.topic(self.name)),
            **{kind: f"{path}/{encoded(self.fill('$principal'))}" for kind, path in COLLECTIONS.items()},
        }
        self.ensure("DELETE", paths[self.kind])
