"""Calls that applications make through common libraries, each configured with nothing but a URL.

A scenario yields its results, which must be the same on every server. None depends on timing. Each imports its own
library, because the short pass installs only some of them.
"""

import json
import subprocess
import time
from pathlib import Path

import redis

from support.brokers import ENVIRONMENT
from support.waiting import PATIENCE, concurrently, until

HOUR = 3600
ENTRIES = {f"item-{number}": {"number": number} for number in range(8)}


def raised(call, *arguments):
    try:
        call(*arguments)
    except Exception as error:
        return type(error).__name__
    raise AssertionError(f"{call} succeeded")


def contended(call):
    """The results of 40 calls from 4 threads."""
    return sorted(one for results in concurrently(lambda _: [call() for _ in range(10)], range(4)) for one in results)


def django_api(cache):
    yield cache.set("page", ["grüße"]), cache.get("page"), cache.get("missing", "default")
    yield cache.add("page", 1), cache.add("hits", 0), cache.get_or_set("lazy", lambda: 7), cache.has_key("lazy")
    yield contended(lambda: cache.incr("hits")), cache.decr("hits", 5), raised(cache.incr, "missing")
    yield cache.touch("page", HOUR), cache.touch("page", None), cache.touch("missing")
    yield cache.incr_version("page"), cache.get("page"), cache.get("page", version=2)
    yield cache.set("lazy", 1, timeout=0), cache.get("lazy"), cache.delete("hits"), cache.delete("hits")
    yield cache.set_many(ENTRIES), cache.get_many([*ENTRIES, "missing"])
    yield cache.delete_many(list(ENTRIES)[:5]), cache.get_many(ENTRIES)
    yield cache.clear(), cache.get_many(ENTRIES)


def django(url):
    from django.core.cache.backends.redis import RedisCache

    yield from django_api(RedisCache(url, {}))


def django_redis_cache(url):
    from django.conf import settings
    from django_redis.cache import RedisCache

    if not settings.configured:
        settings.configure()
    return RedisCache(url, {})


def django_redis(url):
    cache = django_redis_cache(url)
    yield from django_api(cache)
    yield cache.set("k", 1, nx=True), cache.set("k", 2, nx=True), cache.incr("new", ignore_key_check=True)
    yield cache.expire("k", HOUR), round(cache.ttl("k") / HOUR), cache.persist("k"), cache.pttl("k")
    with cache.lock("lock"):
        yield cache.lock("lock").acquire(blocking=False)
    yield cache.set_many(ENTRIES), sorted(cache.keys("item-*")), set(cache.iter_keys("*"))
    yield cache.delete_pattern("item-*"), sorted(cache.keys("*"))


def django_redis_collections(url):
    cache, one, other = django_redis_cache(url), "{tags}:1", "{tags}:2"
    yield cache.hset("user", "name", "grüße"), cache.hset("user", "roles", [1]), cache.hset("user", "name", "ann")
    yield cache.hlen("user"), sorted(cache.hkeys("user")), cache.hexists("user", "name"), cache.hdel("user", "name")
    yield cache.sadd(one, *range(200), "text"), cache.sadd(other, 1, "text", "own"), cache.scard(one)
    yield cache.sinter(one, other), cache.sdiff(other, one), cache.sunionstore("{tags}:3", one, other)
    yield cache.smove(other, one, "own"), cache.sismember(one, "own"), cache.smismember(other, "own", 1)
    yield cache.srem(other, 1), cache.srandmember(other), cache.spop(other), cache.smembers(other)
    yield set(cache.sscan_iter(one)), cache.smembers(one)


def flask_caching(url):
    from flask import Flask
    from flask_caching import Cache

    app, numbers = Flask(__name__), iter(range(100))
    cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url})

    @app.get("/")
    @cache.cached()
    def view():
        return str(next(numbers))

    @cache.memoize()
    def compute(argument):
        return argument, next(numbers)

    yield [app.test_client().get("/").text for _ in range(2)]
    with app.app_context():
        yield compute(1), compute(1), compute(2), cache.delete_memoized(compute), compute(1)
        yield cache.set("k", [1]), cache.add("k", 2), cache.add("new", 3), cache.get("k"), cache.has("new")
        yield contended(lambda: cache.cache.inc("hits")), cache.cache.dec("hits")
        yield cache.set_many(ENTRIES), cache.delete_many("item-0", "item-1"), cache.get_dict(*ENTRIES)
        yield cache.delete("k"), cache.clear(), cache.get_many("new", *ENTRIES)


def dogpile(url):
    from dogpile.cache import make_region

    # Its lock and its pipeline are used only with these options.
    for options in ({}, {"distributed_lock": True, "thread_local_lock": False, "redis_expiration_time": HOUR}):
        region = make_region().configure("dogpile.cache.redis", arguments={"url": url, **options})
        numbers = iter(range(100))
        yield contended(lambda region=region, numbers=numbers: region.get_or_create("once", lambda: next(numbers)))
        yield region.set("k", [1]), region.get("k"), region.delete("k"), region.get("k")
        yield region.set_multi(ENTRIES), region.get_or_create_multi([*ENTRIES, "new"], lambda *keys: keys)
        yield region.delete_multi([*ENTRIES, "new", "once"]), region.get_multi(list(ENTRIES))


def rate_limit(url, strategy):
    import limits

    storage, limit = limits.storage.storage_from_string(url), limits.parse("25/day")
    limiter = limits.strategies.STRATEGIES[strategy](storage)
    yield storage.check(), contended(lambda: limiter.hit(limit, "ann")), limiter.test(limit, "ann")
    yield limiter.hit(limit, "bob", cost=20), limiter.test(limit, "bob")
    stats = limiter.get_window_stats(limit, "bob")
    yield stats.remaining, stats.reset_time > time.time() - HOUR
    yield limiter.clear(limit, "ann"), limiter.hit(limit, "ann")


def limits_fixed_window(url):
    yield from rate_limit(url, "fixed-window")


def limits_sliding_window(url):
    yield from rate_limit(url, "sliding-window-counter")


def limits_moving_window(url):
    yield from rate_limit(url, "moving-window")


def limits_reset(url):
    import limits

    storage = limits.storage.storage_from_string(url)
    yield [storage.incr(key, HOUR) for key in ENTRIES], storage.reset(), [storage.get(key) for key in ENTRIES]


def redis_py_lock(url):
    with redis.from_url(url) as client:

        def increment():
            with client.lock("mutex", blocking_timeout=PATIENCE):
                return client.set("count", int(client.get("count") or 0) + 1)

        yield contended(increment), client.get("count")
        first, second = client.lock("lock", timeout=HOUR), client.lock("lock")
        yield first.acquire(), second.acquire(blocking=False), first.owned(), second.locked()
        yield first.extend(HOUR), round(client.ttl("lock") / HOUR), first.reacquire(), round(client.ttl("lock") / HOUR)
        client.pexpire("lock", 1)
        until(lambda: second.acquire(blocking=False))
        yield raised(first.release), second.release(), second.locked()


def redis_py_pipeline(url):
    with redis.from_url(url) as client:

        def increment(pipeline):
            value = int(pipeline.get("count") or 0) + 1
            pipeline.multi()
            pipeline.set("count", value)
            return value

        yield client.pipeline().incr("visits").expire("visits", HOUR, nx=True).execute()
        yield contended(lambda: client.transaction(increment, "count", value_from_callable=True))
        yield raised(client.pipeline().set("text", "a").incr("text").execute), client.get("text")
        script = client.register_script("return redis.call('incrby', KEYS[1], ARGV[1])")
        for is_transaction in (True, False):
            pipeline = client.pipeline(is_transaction)
            for key in ENTRIES:
                script([key], [2], pipeline)
            yield pipeline.mget(list(ENTRIES)).execute()


def in_node(name):
    def scenario(url):
        command = ["node", Path(__file__).with_suffix(".js"), name, url]
        result = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=PATIENCE)
        if result.returncode:
            raise RuntimeError(result.stdout + result.stderr)
        return map(json.loads, result.stdout.splitlines())

    return scenario


PYTHON = [django, django_redis, flask_caching, dogpile, limits_fixed_window, limits_sliding_window, limits_reset]
PYTHON += [limits_moving_window, django_redis_collections, redis_py_lock, redis_py_pipeline]
NODE = ["keyv", "rate_limiter_flexible", "redlock", "node_redis"]
SCENARIOS = {one.__name__: one for one in PYTHON} | {name: in_node(name) for name in NODE}
