"""redis-py observes the same on Lockgate and on Redis."""

import redis
from reference.compare import assert_same
from reference.redis import Redis

from harness.caches import default_cache


def scenario(url):
    with redis.Redis.from_url(url) as client:
        yield "set", [client.set("session", name, nx=True, ex=3600) for name in ("first", "second")]
        yield "persist", [client.persist("session"), client.ttl("session"), client.ttl("missing")]
        yield "transaction", client.pipeline().incrby("visits", 2).mget("visits", "session", "missing").execute()
        with client.lock("lock", timeout=3600):
            yield "contended", client.lock("lock").acquire(blocking=False)
        yield "keys", sorted(client.scan_iter())


def test_sessions_counters_and_locks(lockgate, tmp_path):
    with Redis(tmp_path) as reference:
        assert_same(scenario, default_cache(lockgate).url(), reference.url)
