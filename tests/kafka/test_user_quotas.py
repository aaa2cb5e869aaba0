"""The quotas of users: setting and listing them, and their throttle times."""

import contextlib

import pytest

from support import brokers
from support.waiting import unique, until
from support.wire import Wire, batch

PASSWORD = "correct horse"
EXACT, DEFAULT, ANY = 0, 1, 2
CLUSTER_AUTHORIZATION_FAILED, INVALID_REQUEST = 31, 42


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with brokers.single(tmp_path_factory.mktemp("quotas")) as cluster:
        cluster.cli("user", "create", "root", "--grant=manage:cluster:*", stdin=PASSWORD)
        yield cluster


@contextlib.contextmanager
def logged_in(cluster, user):
    with Wire(cluster.address) as wire:
        assert wire.login(user, PASSWORD).error_code == 0
        yield wire


@pytest.fixture
def root(secured):
    with logged_in(secured, "root") as wire:
        yield wire


def create_user(cluster, name=None):
    name = name or unique("user")
    cluster.cli("user", "create", name, "--grant=publish:topic:*", "--grant=subscribe:topic:*", stdin=PASSWORD)
    return name


def alter(wire, name, values, version=None, kind="user", validate_only=False):
    ops = [{"key": key, "value": float(value or 0), "remove": value is None} for key, value in values.items()]
    entry = {"entity": [{"entity_type": kind, "entity_name": name}], "ops": ops}
    return wire.call("AlterClientQuotas", version, entries=[entry], validate_only=validate_only).entries[0].error_code


def describe(wire, match_type, name=None, version=None):
    component = {"entity_type": "user", "match_type": match_type, "match": name}
    response = wire.call("DescribeClientQuotas", version, components=[component], strict=True)
    assert response.error_code == 0
    return {one.entity[0].entity_name: {value.key: value.value for value in one.values} for one in response.entries}


def test_a_rate_is_set_listed_and_removed_in_every_version(root):
    for version in root.versions("AlterClientQuotas"):
        for name, match_type in [(unique("absent"), EXACT), (None, DEFAULT)]:
            rates = {"producer_byte_rate": 2**40, "consumer_byte_rate": 2**41}
            assert alter(root, name, rates, version, validate_only=True) == 0
            assert describe(root, match_type, name, version) == {}
            assert alter(root, name, rates, version) == 0
            assert describe(root, match_type, name, version) == {name: rates}
            assert describe(root, ANY)[name] == rates
            assert alter(root, name, dict.fromkeys(rates), version) == 0
            assert describe(root, match_type, name, version) == {}


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("client-id", {"producer_byte_rate": 2_000}),
        ("user", {"request_percentage": 10}),
        *(("user", {"producer_byte_rate": rate}) for rate in (-1, 10, 2_000.5, float("nan"), float("inf"))),
    ],
)
def test_an_unsupported_quota_is_refused(root, kind, values):
    assert alter(root, "ann", values, kind=kind) == INVALID_REQUEST


def test_a_user_sees_only_its_own_quotas_and_cannot_change_them(secured, root):
    user, other = create_user(secured), create_user(secured)
    assert [alter(root, name, {"producer_byte_rate": 2_000}) for name in (user, other)] == [0, 0]
    with logged_in(secured, user) as wire:
        assert describe(wire, ANY) == {user: {"producer_byte_rate": 2_000}}
        assert alter(wire, user, {"producer_byte_rate": None}) == CLUSTER_AUTHORIZATION_FAILED


@pytest.mark.parametrize("rate", ["producer_byte_rate", "consumer_byte_rate"])
def test_only_the_limited_user_gets_a_throttle_time(secured, root, rate):
    limited, topic = unique("user"), secured.topic()
    assert alter(root, limited, {rate: 1_024}) == 0

    def throttle_times(user):
        with logged_in(secured, user) as wire:
            until(lambda: wire.list_offset(topic, -1).error_code == 0)
            produced = wire.receive(*wire.send_produce(topic, batch([b"x" * 100_000])))
            fetched = wire.receive(*wire.send_fetch(topic, {0: 0}, max_wait_ms=20_000, min_bytes=1))
        return [produced.throttle_time_ms > 0, fetched.throttle_time_ms > 0]

    assert throttle_times(create_user(secured, limited)) == [rate == "producer_byte_rate", rate == "consumer_byte_rate"]
    assert throttle_times(create_user(secured)) == [False, False]
    assert len(secured.read(topic)) == 2


def test_a_quota_outlives_the_acls_that_define_its_user(root):
    user = unique("user")
    acl = {"resource_type": 2, "resource_name": "t", "resource_pattern_type": 3, "principal": f"User:{user}"}
    acl |= {"host": "*", "operation": 3, "permission_type": 3}
    selection = {"resource_type_filter": 1, "resource_name_filter": None, "pattern_type_filter": 1}
    selection |= {"principal_filter": f"User:{user}", "host_filter": None, "operation": 1, "permission_type": 1}
    assert alter(root, user, {"producer_byte_rate": 2_000}) == 0
    assert root.call("CreateAcls", creations=[acl]).results[0].error_code == 0
    assert len(root.call("DeleteAcls", filters=[selection]).filter_results[0].matching_acls) == 1
    assert describe(root, EXACT, user) == {user: {"producer_byte_rate": 2_000}}
