"""Libraries get the same results through a gateway as from Redis. docs/reference/redis.md has the table."""

import pytest

from apps.scenarios import SCENARIOS
from harness.caches import create_cache, create_private_cache
from harness.reference import redis_server

apps = pytest.mark.apps
SHORT_PASS = {"dogpile", "limits_fixed_window", "limits_sliding_window", "limits_moving_window"}
SHORT_PASS |= {"redis_py_lock", "redis_py_pipeline"}
# They send transactions on unrelated keys.
NEED_SPLIT = {"django", "django_redis", "dogpile", "redis_py_pipeline", "keyv", "node_redis"}


def compare(name, cache, database, directory):
    with redis_server(directory) as (reference, _):
        expected = list(SCENARIOS[name](reference.url(database)))
    assert expected
    assert list(SCENARIOS[name](cache.url(database))) == expected


@pytest.mark.parametrize("name", [pytest.param(name, marks=() if name in SHORT_PASS else apps) for name in SCENARIOS])
def test_a_library_works_with_a_default_cache(proxied, tmp_path, name):
    compare(name, create_private_cache(proxied), 1, tmp_path)


@apps
@pytest.mark.parametrize("name", [name for name in SCENARIOS if name != "limits_reset"])
def test_a_library_works_with_several_partitions(proxied, tmp_path, name):
    cache = create_cache(proxied, 4, multi_partition="split" if name in NEED_SPLIT else "reject")
    compare(name, cache, 0, tmp_path)


@apps
@pytest.mark.parametrize("name", [*sorted(NEED_SPLIT), "limits_reset"])
def test_a_call_that_cannot_be_atomic_fails_with_its_remedy(cache, name):
    with pytest.raises(Exception, match="multi_partition=split" if name in NEED_SPLIT else "one partition"):
        list(SCENARIOS[name](cache.url()))
