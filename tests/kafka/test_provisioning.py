"""Creating and deleting ACLs and SCRAM users."""

import subprocess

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
from launcher import HOST, free_address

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
        {"resource_type": CLUSTER, "resource_name": "kafka-cluster", "operation": READ},
    ],
)
def test_an_acl_that_grants_cannot_express_is_rejected(root, fields):
    user = unique("user")
    assert create(root, acl(user, TOPIC, "a", READ) | fields) == [INVALID_REQUEST]
    assert listed(root, user) == set()


def test_an_invalid_deny_rejects_its_whole_request(root):
    user = unique("user")
    acls = [acl(user, TOPIC, "*", READ), acl(user, TOPIC, "secret", READ, permission_type=DENY, host="192.0.2.1")]
    assert create(root, *acls) == [INVALID_REQUEST] * 2
    assert listed(root, user) == set()


def test_deleting_a_prefix_keeps_the_acls_within_it(root):
    user = unique("user")
    create(root, acl(user, TOPIC, "a", READ, resource_pattern_type=PREFIXED), acl(user, TOPIC, "ab", READ))
    assert delete(root, selection(user) | {"pattern_type_filter": PREFIXED}) == [0]
    assert listed(root, user) == {(TOPIC, "ab", READ)}


@pytest.mark.parametrize("prefix", ["my_team", "my_team:"])
def test_a_group_prefix_covers_escaped_ids(secured, root, prefix):
    user, topic, other = create_user(secured, "read:topic:*"), secured.topic(), root.group()
    allow = acl(user, GROUP, prefix, READ, resource_pattern_type=PREFIXED)
    assert create(root, allow) == [0]
    assert listed(root, user) == {(TOPIC, "*", READ), (GROUP, prefix, READ)}
    assert create(root, allow | {"resource_name": "my_team:secret", "permission_type": DENY}) == [0]
    with Wire(secured.address) as wire:
        wire.login(user, PASSWORD)
        assert wire.commit("my_team:app", topic, 0) == 0
        for group in (other, "my_tea:m", "my_team:secrets"):
            assert wire.commit(group, topic, 0) == GROUP_AUTHORIZATION_FAILED
        assert delete(root, selection(user, GROUP)) == [0, 0]
        assert wire.commit("my_team:app", topic, 0) == GROUP_AUTHORIZATION_FAILED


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


def test_an_anonymous_client_cannot_create_the_first_user(wire):
    assert create(wire, acl("ann", TOPIC, "a", READ)) == [SECURITY_DISABLED]
    secret = {"mechanism": 1, "iterations": 4096, "salt": b"salt", "salted_password": bytes(32)}
    [result] = wire.call("AlterUserScramCredentials", upsertions=[{"name": "ann", **secret}]).results
    assert result.error_code == SECURITY_DISABLED


def test_a_deny_overrides_an_allow_until_it_is_deleted(secured, root):
    user, topic, other = create_user(secured, "read:topic:*"), secured.topic(), secured.topic()
    denials = selection(user) | {"permission_type": DENY}
    with Wire(secured.address) as wire:
        wire.login(user, PASSWORD)
        assert create(root, acl(user, TOPIC, topic, READ, permission_type=DENY)) == [0]
        assert wire.fetch(topic).error_code == TOPIC_AUTHORIZATION_FAILED
        assert wire.fetch(other, max_wait_ms=0).error_code == 0
        [found] = root.call("DescribeAcls", **denials).resources
        assert (found.resource_name, [one.permission_type for one in found.acls]) == (topic, [DENY])
        assert delete(root, denials) == [0]
        assert wire.fetch(topic, max_wait_ms=0).error_code == 0


def test_a_group_outlives_the_acl_of_an_old_topic(secured, root):
    old, new, group = secured.topic(), secured.topic(), root.group()
    user = create_user(secured, f"read:topic:{new}", f"read:group:{group}")
    assert root.commit(group, old, 1) == 0
    with Wire(secured.address) as wire:
        wire.login(user, PASSWORD)
        assert wire.commit(group, new, 2) == 0
        [offsets] = wire.call("OffsetFetch", groups=[{"group_id": group, "topics": None}]).groups
        assert [topic.name for topic in offsets.topics] == [new]
        assert wire.join(group).error_code == 0


def test_a_commit_stores_the_offsets_of_its_readable_topics(secured, root):
    visible, readable, group = secured.topic(), secured.topic(), root.group()
    user = create_user(secured, f"view:topic:{visible}", f"read:topic:{readable}", f"read:group:{group}")
    partitions = [{"partition_index": 0, "committed_offset": 5}]
    with Wire(secured.address) as wire:
        wire.login(user, PASSWORD)
        topics = [{"name": name, "partitions": partitions} for name in (visible, readable)]
        response = wire.call("OffsetCommit", group_id=group, topics=topics)
        codes = {topic.name: topic.partitions[0].error_code for topic in response.topics}
        assert codes == {visible: TOPIC_AUTHORIZATION_FAILED, readable: 0}
        assert [wire.committed(group, name)[0] for name in (visible, readable)] == [-1, 5]
        assert wire.list_offset(visible, -1).error_code == 0


def test_a_user_has_up_to_a_thousand_acls(root):
    user = unique("user")
    assert create(root, *(acl(user, TOPIC, f"t{number}", READ) for number in range(1000))) == [0] * 1000
    [result] = root.call("CreateAcls", creations=[acl(user, TOPIC, "more", READ)]).results
    assert "at most 1000" in result.error_message
    assert delete(root, selection(user)) == [0] * 1000


def test_alter_on_the_cluster_stays_within_a_tenant(secured):
    tenant = unique("tenant")
    secured.cli("tenant", "create", tenant)
    user = create_user(secured, f"alter:kafka:{tenant}/default/*", name=f"{tenant}/operator")
    with Wire(secured.address) as wire:
        wire.login(user, PASSWORD)
        acls = [acl(name, CLUSTER, "kafka-cluster", ALTER) for name in (f"{tenant}/app", "app", "CN=app")]
        assert create(wire, *acls) == [0, CLUSTER_AUTHORIZATION_FAILED, CLUSTER_AUTHORIZATION_FAILED]
        assert listed(wire, f"{tenant}/app") == {(CLUSTER, "kafka-cluster", ALTER)}
        assert listed(wire, "root") == set()


def test_a_certificate_has_the_acls_of_its_subject(tmp_path):
    certificate, key, plain = str(tmp_path / "cert.pem"), str(tmp_path / "key.pem"), free_address()
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    command += ["-subj", "/O=Acme, Inc./CN=app/emailAddress=a@b", "-addext", f"subjectAltName=IP:{HOST}"]
    command += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", certificate]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)
    settings = {"tls_cert_file": certificate, "tls_key_file": key, "tls_client_ca_file": certificate}
    settings |= {"listener_plain_bind": plain, "listener_plain_tls": "off"}
    with brokers.single(tmp_path, **settings) as cluster, Wire(plain) as wire:
        wire.login("$key", cluster.nodes[1].key)
        assert [wire.topic(name, create=True).error_code for name in ("own", "other")] == [0, 0]
        assert create(wire, acl(r"1.2.840.113549.1.9.1=#1603614062,CN=app,O=Acme\, Inc.", TOPIC, "own", READ)) == [0]
    with brokers.single(tmp_path, **settings) as restarted:
        tls = {"ssl.ca.location": certificate, "ssl.certificate.location": certificate, "ssl.key.location": key}
        admin = AdminClient({"bootstrap.servers": restarted.address, "security.protocol": "SSL", **tls})
        assert list(admin.list_topics(timeout=PATIENCE).topics) == ["own"]
