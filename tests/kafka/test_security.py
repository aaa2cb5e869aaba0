"""TLS, SASL, namespaces and permissions."""

import select
import subprocess
from functools import partial

import pytest
from launcher import HOST, free_address

from support import brokers
from support.clients import CLIENTS, ClientError
from support.records import numbered, values
from support.tokens import start_provider
from support.waiting import PATIENCE, concurrently, unique, until
from support.wire import Wire, batch

full = pytest.mark.full
PASSWORD = "correct horse, =battery"
PASSWORD_MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
RECORDS = numbered(0, 3)
TOPIC_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED, SASL_AUTHENTICATION_FAILED = 29, 30, 58
NOT_COORDINATOR, REBALANCE_IN_PROGRESS = 16, 27


def able(mechanism):
    # kcat has no option for a bearer token.
    return CLIENTS[1:] if mechanism == "OAUTHBEARER" else CLIENTS


@pytest.fixture(scope="session")
def provider():
    with start_provider() as provider:
        yield provider


@pytest.fixture(scope="session")
def secured(tmp_path_factory, provider):
    """A broker that requires credentials, with the user `acme/ann`."""
    with brokers.single(tmp_path_factory.mktemp("secured"), oidc_trusted_hosts=provider.host) as cluster:
        cluster.cli("tenant", "create", "acme")
        cluster.cli("user", "create", "acme/ann", "--grant", "manage:tenant:acme", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def tenant(secured):
    """A new tenant with the role `member`."""
    name = unique("tenant")
    secured.cli("tenant", "create", name)
    secured.cli("role", "create", f"{name}/member", "--grant", f"manage:tenant:{name}")
    return name


def create_key(cluster, *grants, name=None):
    return cluster.cli("key", "create", name or unique("key"), *(f"--grant={grant}" for grant in grants)).strip()


def round_trip(clients, client, cluster, prefix, **options):
    """The client uses the short name of a topic in the namespace `prefix`."""
    name = unique("topic")
    topic = cluster.topic(name=f"{prefix}/{name}")
    clients.write(client, cluster, name, RECORDS, **options)
    assert values(cluster.read(topic)) == values(RECORDS)
    assert values(clients.read(client, cluster, name, len(RECORDS), **options)) == values(RECORDS)


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=full)])
def test_clients_log_in_over_tls(tmp_path, clients, layout):
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    command += ["-subj", f"/CN={HOST}", "-addext", f"subjectAltName=IP:{HOST}"]
    command += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", certificate]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)
    with brokers.LAYOUTS[layout](tmp_path, tls_cert_file=certificate, tls_key_file=key) as cluster:
        tls = {"ca": str(certificate)}
        if layout == "proxied":
            concurrently(lambda client: round_trip(clients, client, cluster, "default", **tls), CLIENTS)
        cluster.cli("user", "create", "ann", "--grant", "manage:namespace:default/default", stdin=PASSWORD)
        login = {"mechanism": "SCRAM-SHA-512", "user": "ann", "password": PASSWORD}
        concurrently(lambda client: round_trip(clients, client, cluster, "default", **tls, **login), CLIENTS)


@full
@pytest.mark.parametrize("mechanism", PASSWORD_MECHANISMS)
def test_a_user_logs_in_to_the_namespace_after_its_name(secured, clients, mechanism):
    login = {"mechanism": mechanism, "user": "acme/ann:shop", "password": PASSWORD}
    concurrently(lambda client: round_trip(clients, client, secured, "acme/shop", **login), CLIENTS)


@full
@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER"])
@pytest.mark.parametrize("kind", ["key", "token"])
def test_api_keys_and_tokens_log_in(secured, provider, tenant, clients, mechanism, kind):
    if kind == "key":
        secret = create_key(secured, f"manage:tenant:{tenant}", name=f"{tenant}/app")
    else:
        secret = provider.token(secured.nodes[1], tenant, "member")
    login = {"mechanism": mechanism, "password": secret}
    login |= {"user": "$key:shop"} if mechanism == "PLAIN" else {"namespace": "shop"}
    concurrently(lambda client: round_trip(clients, client, secured, f"{tenant}/shop", **login), able(mechanism))


@full
@pytest.mark.parametrize("mechanism", [*PASSWORD_MECHANISMS, "OAUTHBEARER"])
def test_wrong_credentials_are_reported_as_such(secured, clients, mechanism):
    login = {"mechanism": mechanism, "password": "lg_admin_" + "0" * 64}
    login |= {} if mechanism == "OAUTHBEARER" else {"user": "acme/ann"}
    name = unique("topic")
    topic = secured.topic(name=f"acme/default/{name}")

    def check(client):
        # kafka-python logs the error and keeps trying.
        producer = clients.start(client, secured, "produce", name, **login)
        producer.send(RECORDS)
        producer.process.stdin.close()
        until(lambda: "invalid API key, user name or password" in producer.errors(), producer.report)

    concurrently(check, able(mechanism))
    assert secured.read(topic) == []


@full
def test_clients_report_missing_permissions(secured, clients):
    topic = secured.topic()
    reader, writer = (
        {"mechanism": "PLAIN", "user": "$key", "password": create_key(secured, f"{action}:topic:{topic}")}
        for action in ("subscribe", "publish")
    )

    def check(client):
        with pytest.raises(ClientError, match=r"(?i)authoriz"):
            clients.write(client, secured, topic, RECORDS, **reader)
        clients.write(client, secured, topic, RECORDS, **writer)
        assert set(values(clients.read(client, secured, topic, len(RECORDS), **reader))) == set(values(RECORDS))
        member = clients.member(client, secured, topic, unique("group"), **writer)
        until(lambda: "authoriz" in member.errors().lower(), member.report)
        assert member.records() == []

    concurrently(check, CLIENTS)
    assert len(secured.read(topic)) == len(RECORDS) * len(CLIENTS)


def test_grants_limit_every_api(secured):
    own, other = secured.topic(), secured.topic()
    secured.write(other, RECORDS)
    group = unique("group")
    secured.read(other, "--group", group)
    with Wire(secured.address) as wire:
        assert wire.login("$key", create_key(secured, f"publish:topic:{own}", f"subscribe:topic:{own}")).error_code == 0
        assert [topic.name for topic in wire.call("Metadata", topics=None).topics] == [own]
        assert wire.produce(own, batch([b"v"])).error_code == 0
        partition = {"name": own, "partitions": [{"partition_index": 0, "offset": 1}]}
        resource = {"resource_type": 2, "resource_name": own, "configs": [{"name": "retention.ms", "value": "60000"}]}
        new = {"name": unique("topic"), "num_partitions": 1, "replication_factor": 1}
        denied = [
            wire.topic(other),
            wire.topic("missing"),
            wire.produce(other, batch([b"v"])),
            wire.fetch(other),
            wire.list_offset(other, -1),
            wire.call("CreateTopics", topics=[new]).topics[0],
            wire.call("CreatePartitions", topics=[{"name": own, "count": 2, "assignments": None}]).results[0],
            wire.call("DeleteRecords", topics=[partition]).topics[0].partitions[0],
            wire.call("AlterConfigs", resources=[resource]).responses[0],
            wire.call("DeleteTopics", 5, topic_names=[own]).responses[0],
        ]
        assert [result.error_code for result in denied] == [TOPIC_AUTHORIZATION_FAILED] * len(denied)
        assert wire.commit(group, other, 0) in (TOPIC_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED)
        assert wire.call("DeleteGroups", groups_names=[group]).results[0].error_code != 0
        assert group not in [listed.group_id for listed in wire.call("ListGroups").groups]
    assert secured.group(group)["lag"] == 0


def test_names_belong_to_the_namespace_of_the_login(secured, tenant):
    key = create_key(secured, f"manage:tenant:{tenant}", name=f"{tenant}/app")
    for namespace in ("default", "shop"):
        secured.topic(name=f"{tenant}/{namespace}/eu.orders")
    with Wire(secured.address) as default, Wire(secured.address) as shop:
        assert [default.login("$key", key).error_code, shop.login("$key:shop", key).error_code] == [0, 0]
        listed = shop.call("Metadata", topics=None).topics
        assert [topic.name for topic in listed if not topic.is_internal] == ["eu.orders"]
        assert shop.produce("eu.orders", batch([b"short"])).error_code == 0
        assert default.produce(f"{tenant}/shop/eu.orders", batch([b"full"])).error_code == 0
        assert default.topic(secured.topic(name="acme/shop/secret")).error_code == TOPIC_AUTHORIZATION_FAILED
        group = shop.group()
        assert shop.commit(group, "eu.orders", 1) == 0
        assert default.committed(group, "eu.orders")[0] == -1
    assert values(secured.read(f"{tenant}/shop/eu.orders")) == [b"short", b"full"]
    assert secured.read(f"{tenant}/default/eu.orders") == []
    assert secured.group(f"{tenant}/shop/{group}")["lag"] == 1


def test_nothing_is_served_before_a_successful_login(secured):
    topic = secured.topic()
    with Wire(secured.address) as wire:
        assert wire.call("Metadata", topics=None).topics == []
        denied = [wire.topic(topic), wire.produce(topic, batch([b"v"])), wire.fetch(topic)]
        assert [result.error_code for result in denied] == [TOPIC_AUTHORIZATION_FAILED] * 3
        assert wire.join("group").error_code == GROUP_AUTHORIZATION_FAILED
    with Wire(secured.address) as wire:
        assert wire.login("acme/ann", "wrong").error_code == SASL_AUTHENTICATION_FAILED
        with pytest.raises(ConnectionError):
            wire.call("Metadata", topics=None)


def test_a_request_may_have_only_200_items_before_a_login(secured):
    keys = [f"group-{number}" for number in range(201)]
    with Wire(secured.address) as wire:
        assert len(wire.call("FindCoordinator", 4, coordinator_keys=keys[:200]).coordinators) == 200
        with pytest.raises(ConnectionError):
            wire.call("FindCoordinator", 4, coordinator_keys=keys)
    with Wire(secured.address) as wire:
        assert wire.login("acme/ann", PASSWORD).error_code == 0
        assert len(wire.call("FindCoordinator", 4, coordinator_keys=keys).coordinators) == 201


def test_revoking_a_key_closes_its_connections(secured):
    name, topic = unique("key"), secured.topic()
    with Wire(secured.address) as wire:
        wire.login("$key", create_key(secured, f"publish:topic:{topic}", name=name))
        assert wire.produce(topic, batch([b"before"])).error_code == 0
        secured.cli("key", "delete", name)
        with pytest.raises(ConnectionError):
            wire.produce(topic, batch([b"after"]))
    assert values(secured.read(topic)) == [b"before"]


def test_an_interrupted_rebalance_makes_the_member_join_again(secured):
    # With any other retriable code, KafkaJS goes on reading the partitions that it is about to lose.
    user = unique("user")
    secured.cli("user", "create", user, "--grant", "manage:namespace:default/default", stdin=PASSWORD)
    with Wire(secured.address) as leader, Wire(secured.address) as wire:
        leader.login("$key", create_key(secured, "manage:namespace:default/default"))
        wire.login(user, PASSWORD)

        def interrupt(sent):
            def has_responded():
                secured.cli("user", "grant", user, f"publish:topic:{unique('topic')}")
                return select.select([wire.socket], [], [], 0)[0]

            until(has_responded)
            return wire.receive(*sent).error_code

        group, first = leader.stable_group()
        member = wire.receive(*wire.send_join(group)).member_id
        sent = wire.send_join(group, member)
        until(lambda: leader.heartbeat(group, first.member_id, first.generation_id) == REBALANCE_IN_PROGRESS)
        generation = leader.receive(*leader.send_join(group, first.member_id)).generation_id
        assert wire.receive(*sent).error_code == 0

        sync = wire.send("SyncGroup", 3, group_id=group, generation_id=generation, member_id=member, assignments=[])
        join = partial(wire.send_join, group, member, protocols=[{"name": "custom", "metadata": b"changed"}])
        assert (interrupt(sync), interrupt(join())) == (NOT_COORDINATOR, NOT_COORDINATOR)


@full
def test_an_expired_token_closes_its_connections(secured, provider, tenant):
    token = provider.token(secured.nodes[1], tenant, "member", token_lifetime_ms=5000)
    with Wire(secured.address) as wire:
        assert wire.login("$key", token).error_code == 0

        def closed():
            try:
                wire.call("Metadata", topics=None)
            except ConnectionError:
                return True

        until(closed)


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=full)])
def test_a_renewed_token_keeps_its_connection(tmp_path, provider, layout):
    with brokers.LAYOUTS[layout](tmp_path, oidc_trusted_hosts=provider.host) as cluster:
        create_key(cluster, "view:cluster:*")
        for tenant in ("acme", "other"):
            cluster.cli("tenant", "create", tenant)
            cluster.cli("role", "create", f"{tenant}/member", "--grant", f"manage:tenant:{tenant}")
        cluster.topic(4, "acme/default/orders")
        long, foreign = (
            provider.token(cluster.nodes[1], tenant, "member", token_lifetime_ms=600_000)
            for tenant in ("acme", "other")
        )
        # The setup and the first election must not use up the short lifetime.
        cluster.cli("produce", "acme/default/orders", "--partition", 0, stdin="v\n")
        short = provider.token(cluster.nodes[1], "acme", "member", token_lifetime_ms=5000)

        def has_expired():
            with Wire(cluster.address) as other:
                return other.login("$key", short).error_code

        with Wire(cluster.address) as wire:

            def produces():
                return not any(wire.produce("orders", batch([b"v"]), partition=n).error_code for n in range(4))

            assert 0 < wire.login("$key", short).session_lifetime_ms <= 6000
            wire.produce("orders", batch([b"v"]))
            wire.fetch("orders", 1, max_wait_ms=10)
            assert wire.login("$key", long).session_lifetime_ms > 6000
            until(has_expired)
            until(produces)
            assert wire.login("$key", foreign).error_code == SASL_AUTHENTICATION_FAILED


def test_grants_are_described_as_acls(secured, tenant):
    grants = [f"subscribe:topic:{tenant}/*/orders", f"publish:topic:{tenant}/default/eu.*"]
    app = create_key(secured, *grants, f"publish:topic:{tenant}/other/x", name=f"{tenant}/app")
    manager = create_key(secured, f"assume:role:{tenant}/member", name=f"{tenant}/manager")
    everything = dict.fromkeys(["resource_type_filter", "pattern_type_filter", "operation", "permission_type"], 1)
    everything |= dict.fromkeys(["resource_name_filter", "principal_filter", "host_filter"])
    with Wire(secured.address) as wire:
        wire.login("$key", manager)
        for version in wire.versions("DescribeAcls"):
            resources = wire.call("DescribeAcls", version, **everything).resources
            found = {(acl.principal, one.resource_name, acl.operation) for one in resources for acl in one.acls}
            expected = {(f"Key:{tenant}/manager", "*", operation) for operation in (3, 4, 5, 6, 7, 11)}
            expected |= {(f"Key:{tenant}/app", *acl) for acl in [("orders", 3), ("eu.", 4)][: version + 1]}
            assert found == expected
    with Wire(secured.address) as wire:
        wire.login("$key", app)
        assert wire.call("DescribeAcls", **everything).error_code == 31


def test_every_version_of_the_sasl_apis_logs_in(secured):
    with Wire(secured.address) as wire:
        handshakes, authentications = wire.versions("SaslHandshake"), wire.versions("SaslAuthenticate")
    for version in authentications:
        with Wire(secured.address) as wire:
            assert wire.login("acme/ann", PASSWORD, version).error_code == 0
            assert wire.call("Metadata", topics=[]).brokers
    for version in handshakes:
        with Wire(secured.address) as wire:
            response = wire.call("SaslHandshake", version, mechanism="GSSAPI")
            assert response.error_code == 33  # UNSUPPORTED_SASL_MECHANISM
            assert sorted(response.mechanisms) == ["OAUTHBEARER", *PASSWORD_MECHANISMS]
    if 0 in handshakes:
        # After version 0, the SASL messages have a length and no header.
        with Wire(secured.address) as wire:
            assert wire.call("SaslHandshake", 0, mechanism="PLAIN").error_code == 0
            message = f"\0acme/ann\0{PASSWORD}".encode()
            wire.socket.sendall(len(message).to_bytes(4) + message)
            assert wire.frame() == b""
            assert wire.call("Metadata", topics=[]).brokers


def test_a_listener_serves_only_its_protocols(tmp_path):
    native, kafka = free_address(), free_address()
    settings = {"listener_one_bind": native, "listener_one_protocols": "native"}
    with brokers.single(tmp_path, listener_two_bind=kafka, listener_two_protocols="kafka", **settings) as cluster:
        with pytest.raises(ConnectionError):
            Wire(native)
        with Wire(kafka) as wire:
            assert [f"{one.host}:{one.port}" for one in wire.call("Metadata", topics=[]).brokers] == [kafka]
        assert brokers.Cluster(cluster.nodes, native).topics() == []
        with pytest.raises(AssertionError, match="error"):
            brokers.Cluster(cluster.nodes, kafka).topics()


def test_a_topic_id_reveals_nothing_of_another_tenant(secured, tenant):
    key = create_key(secured, f"manage:tenant:{tenant}", name=f"{tenant}/app")
    name = secured.topic(name=f"acme/default/{unique('secret')}")
    with Wire(secured.address) as owner, Wire(secured.address) as other:
        assert [owner.login("acme/ann", PASSWORD).error_code, other.login("$key", key).error_code] == [0, 0]
        topic = owner.topic(name).topic_id
        assert owner.produce(topic, batch([b"v"]), 13).error_code == 0
        result = other.produce(topic, batch([b"v"]), 13)
        assert result.error_code == other.fetch(topic, 0, 13).error_code == 100  # UNKNOWN_TOPIC_ID
        assert "secret" not in result.error_message
