"""Cache topics, and the address and credentials with which a Redis client reaches one."""

from dataclasses import dataclass, replace
from urllib.parse import quote

from support.waiting import unique, until

from .resp import Connection


@dataclass(frozen=True)
class Cache:
    address: str
    topic: str = "cache"
    user: str | None = None
    password: str | None = None
    # The path of a CA certificate, for TLS.
    ca: str | None = None

    @property
    def host(self):
        return self.address.split(":")[0]

    @property
    def port(self):
        return int(self.address.split(":")[1])

    def url(self, database=0):
        login = f"{quote(self.user or '', safe='')}:{quote(self.password, safe='')}@" if self.password else ""
        return f"redis://{login}{self.address}/{database}"

    def through(self, broker):
        return replace(self, address=broker.address)

    def connect(self, protocol=2):
        connection = Connection(self.address)
        if self.password:
            assert connection.call("AUTH", *filter(None, [self.user, self.password])) == "OK"
        if protocol == 3:
            assert connection.call("HELLO", 3)[b"proto"] == 3
        return connection


def create_topic(cluster, name, partitions=1, **settings):
    options = (f"--set={key}={value}" for key, value in settings.items())
    cluster.cli("topic", "create", name, "--kind", "cache", "--partitions", partitions, *options)


def wait_served(cluster, cache):
    """Waits until every public broker knows the topic and reaches all of its partitions."""

    def served(broker):
        with cache.through(broker).connect() as connection:
            return isinstance(connection.call("DBSIZE"), int)

    public = [broker for broker in cluster.nodes.values() if broker.settings.get("broker_visibility") != "private"]
    if cache.password:
        # A broker that lacks the key or the namespace would reject the login.
        cluster.sync()
    until(lambda: all(map(served, public)))
    return cache


def default_cache(cluster, partitions=1, **settings):
    """Creates the cache that clients without credentials use."""
    create_topic(cluster, "cache", partitions, **settings)
    return wait_served(cluster, Cache(cluster.address.split(",")[0]))


def create_cache(cluster, partitions=1, **settings):
    """Creates a cache in a new namespace, to which the administrator's key logs in."""
    namespace = unique("namespace")
    topic = f"default/{namespace}/cache"
    create_topic(cluster, topic, partitions, **settings)
    cache = Cache(cluster.address.split(",")[0], topic, f"default:{namespace}", cluster.nodes[1].key)
    return wait_served(cluster, cache)


def create_private_cache(cluster):
    """Creates a cache that a private broker leads, so that clients reach it only through a gateway."""

    def attempt():
        cache = create_cache(cluster)
        return leader(cluster, cache).settings.get("broker_visibility") == "private" and cache

    return until(attempt)


def leader(cluster, cache):
    return cluster.nodes[until(lambda: cluster.partitions(cache.topic)[0]["leader"])]


def alter(cluster, cache, **settings):
    cluster.cli("topic", "alter", cache.topic, *(f"--set={key}={value}" for key, value in settings.items()))
