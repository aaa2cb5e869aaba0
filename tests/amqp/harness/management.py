"""A client of RabbitMQ's management API."""

import base64
import json
from contextlib import closing
from dataclasses import dataclass, replace
from http.client import HTTPConnection
from urllib.parse import quote

from support.waiting import PATIENCE, unique

from .peer import Endpoint


@dataclass
class Api:
    """`VHOST` in a path stands for the endpoint's virtual host."""

    admin: str
    endpoint: Endpoint
    location: str | None = None

    @classmethod
    def of(cls, broker):
        return cls(broker.url.removeprefix("http://"), Endpoint(broker.address, "$key", broker.key))

    def using(self, **changes):
        return Api(self.admin, replace(self.endpoint, **changes))

    def in_new_vhost(self):
        api = self.using(vhost=unique("vhost"))
        assert api.status("PUT", "vhosts/VHOST") == 201
        return api

    def request(self, method, path, body=None):
        login = base64.b64encode(f"{self.endpoint.user}:{self.endpoint.password}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        path = path.replace("VHOST", quote(self.endpoint.vhost, safe=""))
        with closing(HTTPConnection(self.admin, timeout=PATIENCE)) as connection:
            connection.request(method, f"/api/{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            self.location = response.getheader("Location")
            return response.status, json.loads(response.read() or "null")

    def status(self, method, path, body=None):
        return self.request(method, path, body)[0]

    def call(self, method, path, body=None):
        status, result = self.request(method, path, body)
        assert status < 300, (path, result)
        return result

    def get(self, path):
        return self.call("GET", path)

    def declare(self, *queues):
        for queue in queues:
            self.call("PUT", f"queues/VHOST/{queue}", {"durable": True})

    def publish(self, key, payload="x", exchange="amq.default", **properties):
        body = {"routing_key": key, "payload": payload, "payload_encoding": "string", "properties": properties}
        return self.call("POST", f"exchanges/VHOST/{exchange}/publish", body)["routed"]

    def take(self, queue, mode="ack_requeue_false", count=10):
        return self.call("POST", f"queues/VHOST/{queue}/get", {"count": count, "ackmode": mode, "encoding": "auto"})
