"""Realtime and job libraries behave as on Redis, through a gateway and across the death of the cache's leader."""

from dataclasses import replace

import pytest

from apps.applications import APPLICATIONS
from harness.caches import create_private_cache, leader
from harness.reference import redis_server
from support import brokers

pytestmark = pytest.mark.apps


def on_redis(name, directory):
    """Its login has the form of Lockgate's, and its fault is what clients see of a failover: subscribers are closed."""
    directory.mkdir()
    with redis_server(directory / "server") as (server, _), server.connect() as admin:
        assert admin.call("ACL", "SETUSER", "default:app", "on", ">secret", "~*", "&*", "+@all") == "OK"
        url = replace(server, user="default:app", password="secret").url()
        return list(APPLICATIONS[name](url, lambda: admin.call("CLIENT", "KILL", "TYPE", "pubsub"), directory))


@pytest.mark.parametrize("name", APPLICATIONS)
def test_an_application_survives_a_leader_kill(tmp_path, name):
    expected = on_redis(name, tmp_path / "redis")
    assert expected
    with brokers.proxied(tmp_path, placement_balance="off") as cluster:
        cache = create_private_cache(cluster)
        assert list(APPLICATIONS[name](cache.url(), lambda: leader(cluster, cache).kill(), tmp_path)) == expected
