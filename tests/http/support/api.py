"""A client of one node's HTTP API, acting as one principal."""

import itertools
import json
import socket
from urllib.parse import quote, urlsplit

import requests

from .waiting import MAX_THREADS, PATIENCE

LONG_POLL_MS = 30_000
_numbers = itertools.count(1)


def unique(prefix):
    return f"{prefix}-{next(_numbers)}"


def encoded(name):
    return quote(name, safe="")


def topic_path(name):
    tenant, namespace, topic = name.split("/") if "/" in name else ("default", "default", name)
    return f"/v1/tenants/{tenant}/namespaces/{namespace}/topics/{topic}"


def topic_name(path):
    return "/".join(path.split("/")[3::2])


def values(items):
    return [item["value"] for item in items]


def receipts(items):
    return [item["receipt"] for item in items]


def failure(response):
    """The status and kind of an error response."""
    assert not response.ok, response.text
    error = response.json()["error"]
    assert error["code"] == response.status_code
    return response.status_code, error["kind"]


class Api:
    """Credentials are an API key or token, a user and password, or None."""

    def __init__(self, url, credentials=None, ca=None):
        self.url, self.credentials, self.ca = url, credentials, ca
        self.session = requests.Session()
        self.session.trust_env = False
        self.session.verify = str(ca) if ca else True
        self.session.mount(url, requests.adapters.HTTPAdapter(pool_maxsize=MAX_THREADS))
        if isinstance(credentials, tuple):
            self.session.auth = credentials
        elif credentials:
            self.session.headers["Authorization"] = f"Bearer {credentials}"

    def using(self, credentials):
        return Api(self.url, credentials, self.ca)

    def send(self, method, path, body=None, **options):
        """Returns the response, whatever its status."""
        return self.session.request(method, self.url + path, json=body, timeout=PATIENCE, **options)

    def call(self, method, path, body=None, **options):
        """Returns the JSON of a response that must be successful."""
        response = self.send(method, path, body, **options)
        assert response.ok, f"{method} {path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    def get(self, path, /, **query):
        return self.call("GET", path, params=query)

    def items(self, path, /, **query):
        return self.get(path, **query)["items"]

    def post(self, path, /, **body):
        return self.call("POST", path, body)

    def put(self, path, /, **body):
        return self.call("PUT", path, body)

    def patch(self, path, /, **body):
        return self.call("PATCH", path, body)

    def delete(self, path):
        return self.call("DELETE", path)

    def status(self, path):
        return self.send("GET", path).status_code

    def create_topic(self, name=None, **options):
        """Returns the new topic's path."""
        path = topic_path(name or unique("topic"))
        collection, name = path.rsplit("/", 1)
        self.post(collection, name=name, **options)
        return path

    def create_queue(self, name=None, partitions=1, **settings):
        return self.create_topic(name, kind="queue", partitions=partitions, settings=settings)

    def create_key(self, name, *grants):
        return self.post("/v1/api-keys", name=name, grants=grants)["api_key"]

    def publish(self, topic, *records):
        """A record is a value, or all of its fields."""
        records = [record if isinstance(record, dict) else {"value": record} for record in records]
        return self.post(f"{topic}/records", records=records)["items"]

    def lease(self, topic, group="default", **options):
        return self.post(f"{topic}/groups/{group}/lease", **options)["items"]

    def settle(self, topic, messages, group="default", **options):
        """Returns the stale receipts."""
        return self.post(f"{topic}/groups/{group}/settle", receipts=receipts(messages), **options)["stale"]

    def counts(self, topic, group="default"):
        return self.get(f"{topic}/groups/{group}")["counts"]

    def leader(self, topic, partition=0):
        return self.items(f"{topic}/partitions")[partition]["leader"]

    def connect(self):
        address = urlsplit(self.url)
        return socket.create_connection((address.hostname, address.port), timeout=PATIENCE)

    def open(self, method, path, headers=None, body=b""):
        """Writes a request as given to a new connection, and returns the socket."""
        if not isinstance(body, bytes):
            body = json.dumps(body).encode()
            headers = {"Content-Type": "application/json", "Content-Length": len(body), **(headers or {})}
        authorization = {"Authorization": f"Bearer {self.credentials}"} if self.credentials else {}
        fields = {"Host": urlsplit(self.url).netloc, **authorization, **(headers or {})}
        head = f"{method} {path} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        connection = self.connect()
        connection.sendall(f"{head}\r\n".encode() + body)
        return connection
