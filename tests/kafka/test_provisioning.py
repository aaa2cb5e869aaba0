"""Creating and deleting ACLs and SCRAM users."""

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from support import brokers
from support.waiting import PATIENCE, concurrently, unique
from support.wire import Wire, batch

PASSWORD = "correct horse"
ANY, TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 1, 2, 3, 4, 5
LITERAL, PREFIXED = 3, 4
ALL, READ, WRITE, CREATE, ALTER, DESCRIBE, IDEMPOTENT_WRITE = 2, 3, 4, 5, 7, 8, 12
DENY, ALLOW = 2, 3
TOPIC_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED, CLUSTER_AUTHORIZATION_FAILED = 29, 30, 31
INVALID_REQUEST, SECURITY_DISABLED, SASL_AUTHENTICATION_FAILED = 42, 54, 58
SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with brokers.single(tmp_path_factory.mktemp("provisioned")) as cluster:
        cluster.cli("user", "create", "root", "--grant=manage:cluster:*", "--grant=subscribe:topic:*", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def root(secured):
    with Wire(secured.address) as wire:
        assert wire.login("root", PASSWORD).error_code == 0
        yield wire


def admin_client(cluster, user="root", password=PASSWORD, mechanism="PLAIN"):
    login = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
    return AdminClient({"bootstrap.servers": cluster.address, "security.protocol": "SASL_PLAINTEXT", **login})


def results(futures):
    return [future.result(PATIENCE) for future in futures.values()]


def create_user(cluster, *grants, name=None):
    name = name or unique("user")
    cluster.cli("user", "create", name, *(f"--grant={grant}" for grant in grants), stdin=PASSWORD)
    return name


def acl(user, kind, name, operation, **fields):
    resource = {"resource_type": kind, "resource_name": name, "resource_pattern_type": LITERAL}
    entry = {"principal": f"User:{user}", "host": "*", "operation": operation, "permission_type": ALLOW}
    return resource | entry | fields


def selection(user, kind=ANY, operation=ANY):
    resource = {"resource_type_filter": kind, "resource_name_filter": None, "pattern_type_filter": ANY}
    entry = {"principal_filter": f"User:{user}", "host_filter": None, "operation": operation, "permission_type": ANY}
    return resource | entry


def create(wire, *acls, version=None):
    return [result.error_code for result in wire.call("CreateAcls", version, creations=list(acls)).results]


def delete(wire, *filters, version=None):
    """Returns the error code of each matching ACL."""
    found = wire.call("DeleteAcls", version, filters=list(filters)).filter_results
    assert not any(result.error_code for result in found)
    return [one.error_code for result in found for one in result.matching_acls]


def listed(wire, user):
    resources = wire.call("DescribeAcls", **selection(user)).resources
    return {(one.resource_type, one.resource_name, entry.operation) for one in resources for entry in one.acls}


def upsert(admin, user, mechanism, password, iterations=4096):
    change = UserScramCredentialUpsertion(user, ScramCredentialInfo(mechanism, iterations), password.encode())
    results(admin.alter_user_scram_credentials([change]))


def mechanisms(admin, user):
    [description] = results(admin.describe_user_scram_credentials([user]))
    return {info.mechanism: info.iterations for info in description.scram_credential_infos}


def test_every_version_creates_lists_and_deletes_acls(root):
    acls = {(TOPIC, "a", CREATE), (TOPIC, "a", DESCRIBE), (TOPIC, "*", ALL), (GROUP, "a b", READ)}
    acls |= {(TRANSACTIONAL_ID, "a/b", WRITE), (CLUSTER, "kafka-cluster", IDEMPOTENT_WRITE)}
    for version in root.versions("CreateAcls"):
        user = unique("user")
        assert create(root, *(acl(user, *one) for one in acls), version=version) == [0] * len(acls)
        assert listed(root, user) == acls
        assert delete(root, selection(user), version=version) == [0] * len(acls)
        assert listed(root, user) == set()


def test_concurrent_clients_create_read_back_and_delete(secured):
    def cycle(user):
        admin, fields = admin_client(secured), ("TOPIC", "eu.", "PREFIXED", f"User:{user}", "*", "READ", "ALLOW")
        results(admin.create_acls([AclBinding(*fields)]))
        assert admin.describe_acls(AclBindingFilter(*fields)).result(PATIENCE) == [AclBinding(*fields)]
        assert results(admin.delete_acls([AclBindingFilter(*fields)])) == [[AclBinding(*fields)]]

    concurrently(cycle, [unique("user") for _ in range(8)])


def test_acls_allow_only_their_operations(secured, root):
    user, topic, group, other = create_user(secured), secured.topic(), root.group(), root.group()
    assert create(root, acl(user, TOPIC, topic, READ), acl(user, GROUP, group, READ)) == [0, 0]
    with Wire(secured.address) as wire:
        wire.login(user, PASSWORD)
        assert wire.fetch(topic, max_wait_ms=0).error_code == 0
        assert wire.produce(topic, batch([b"a"])).error_code == TOPIC_AUTHORIZATION_FAILED
        assert wire.commit(group, topic, 0) == 0
        assert wire.commit(other, topic, 0) == GROUP_AUTHORIZATION_FAILED
        assert delete(root, selection(user, GROUP)) == [0]
        assert wire.commit(group, topic, 0) == GROUP_AUTHORIZATION_FAILED
        assert create(wire, acl(user, TOPIC, topic, WRITE)) == [CLUSTER_AUTHORIZATION_FAILED]


@pytest.mark.parametrize(
    "fields",
    [
        {"host": "192.0.2.1"},
        {"principal": "User:*"},
        {"resource_name": "a*"},
        {"resource_type": CLUSTER, "resource_name": "kafka-cluster", "operation": ALTER},
    ],
)
def test_an_acl_that_grants_cannot_express_is_rejected(root, fields):
    user = unique("user")
    assert create(root, acl(user, TOPIC, "a", READ) | fields) == [INVALID_REQUEST]
    assert listed(root, user) == set()


def test_a_deny_rejects_its_whole_request(root):
    user = unique("user")
    acls = [acl(user, TOPIC, "*", READ), acl(user, TOPIC, "secret", READ, permission_type=DENY)]
    assert create(root, *acls) == [INVALID_REQUEST] * 2
    assert listed(root, user) == set()


def test_deleting_a_prefix_keeps_the_acls_within_it(root):
    user = unique("user")
    create(root, acl(user, TOPIC, "a", READ, resource_pattern_type=PREFIXED), acl(user, TOPIC, "ab", READ))
    assert delete(root, selection(user) | {"pattern_type_filter": PREFIXED}) == [0]
    assert listed(root, user) == {(TOPIC, "ab", READ)}


def test_a_wider_grant_is_not_deleted(secured, root):
    role = unique("role")
    secured.cli("role", "create", role, "--grant=create:topic:a")
    for grants in (["manage:topic:a"], ["create:topic:default/*/a"], ["create:topic:a", f"assume:role:{role}"]):
        user = create_user(secured, *grants)
        before = listed(root, user)
        assert delete(root, selection(user, TOPIC, CREATE)) == [INVALID_REQUEST]
        assert listed(root, user) == before


def test_a_tenants_manager_provisions_only_its_users(secured):
    tenant = unique("tenant")
    secured.cli("tenant", "create", tenant)
    manager = create_user(secured, f"manage:tenant:{tenant}", name=f"{tenant}/manager")
    with Wire(secured.address) as wire:
        wire.login(f"{manager}:shop", PASSWORD)
        acls = [acl(user, TOPIC, "a", READ) for user in (f"{tenant}/app", "root")]
        assert create(wire, *acls) == [0, CLUSTER_AUTHORIZATION_FAILED]
        assert {result.user for result in wire.call("DescribeUserScramCredentials", users=None).results} == {manager}
    assert f"read:topic:{tenant}/shop/a" in secured.cli("user", "list", "--json")


def test_a_scram_user_logs_in_with_each_of_its_mechanisms(secured, root):
    admin, user, topic = admin_client(secured), unique("user"), secured.topic()
    assert create(root, acl(user, TOPIC, topic, DESCRIBE)) == [0]
    for mechanism, name in [(SHA_512, "SCRAM-SHA-512"), (SHA_256, "SCRAM-SHA-256")]:
        upsert(admin, user, mechanism, name)
        assert set(admin_client(secured, user, name, name).list_topics(timeout=PATIENCE).topics) == {topic}
    assert mechanisms(admin, user) == {SHA_256: 4096, SHA_512: 4096}
    for mechanism in (SHA_256, SHA_512):
        results(admin.alter_user_scram_credentials([UserScramCredentialDeletion(user, mechanism)]))
    with pytest.raises(KafkaException, match="RESOURCE_NOT_FOUND"):
        mechanisms(admin, user)
    assert listed(root, user) == {(TOPIC, topic, DESCRIBE)}


def test_a_scram_credential_replaces_the_password(secured):
    admin, user = admin_client(secured), create_user(secured)
    upsert(admin, user, SHA_512, "another", 8192)
    assert mechanisms(admin, user) == {SHA_512: 8192}
    with Wire(secured.address) as wire:
        assert wire.login(user, PASSWORD).error_code == SASL_AUTHENTICATION_FAILED


def test_too_few_iterations_are_rejected(secured):
    admin = admin_client(secured)
    with pytest.raises(KafkaException, match="UNACCEPTABLE_CREDENTIAL"):
        upsert(admin, unique("user"), SHA_256, PASSWORD, 4095)


def test_users_have_no_quotas(root):
    for version in root.versions("DescribeClientQuotas"):
        response = root.call("DescribeClientQuotas", version, components=[], strict=False)
        assert (response.error_code, response.entries) == (0, [])


def test_an_anonymous_client_cannot_create_the_first_user(wire):
    assert create(wire, acl("ann", TOPIC, "a", READ)) == [SECURITY_DISABLED]
    secret = {"mechanism": 1, "iterations": 4096, "salt": b"salt", "salted_password": bytes(32)}
    [result] = wire.call("AlterUserScramCredentials", upsertions=[{"name": "ann", **secret}]).results
    assert result.error_code == SECURITY_DISABLED
