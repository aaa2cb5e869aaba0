"""Using Lockgate's tokens, and how their access ends."""

import jwt
import pytest
from timeouts import bound

from support.api import LONG_POLL_MS, failure, topic_name, values
from support.broker import Broker
from support.oidc import GENERATORS, Tenant, claims_of, tampered, unsigned, with_hmac
from support.waiting import PATIENCE, concurrently, until


@pytest.fixture
def tenant(api, provider):
    return Tenant(api, provider.issuer())


def statuses(api, tokens):
    return concurrently(lambda token: api.using(token).status("/v1/whoami"), tokens)


def verifying_key(api, tenant, token):
    keys = jwt.PyJWKSet.from_dict(api.using(None).get(f"{tenant.path}/jwks"))
    return keys[jwt.get_unverified_header(token)["kid"]].key


def test_a_token_verifies_against_its_tenants_public_keys(api, provider, tenant):
    token, audience = tenant.token(), f"urn:lockgate:{api.get('/v1/system/info')['cluster_id']}"
    expected = {"algorithms": ["EdDSA"], "audience": audience, "issuer": f"{audience}:{tenant.name}"}
    claims = jwt.decode(token, verifying_key(api, tenant, token), **expected)
    assert {"sub": "ann", "tenant": tenant.name, "provider": "sso", "roles": ["member"]}.items() <= claims.items()
    assert claims["exp"] - claims["iat"] in (900, 901)
    other = Tenant(api, provider.issuer())
    with pytest.raises(jwt.InvalidSignatureError):
        jwt.decode(token, verifying_key(api, other, other.token()), **expected)


def test_forged_and_foreign_tokens_are_rejected(broker, api, cluster, provider, tenant):
    token, other = tenant.token(), Tenant(api, provider.issuer())
    claims, header = claims_of(token), jwt.get_unverified_header(token)
    forged = {
        "alg none": unsigned(token),
        "empty signature": unsigned(token, "EdDSA"),
        "HS256 with the public key": with_hmac(token, verifying_key(api, tenant, token).public_bytes_raw()),
        "another key": jwt.encode(claims, GENERATORS["EdDSA"](), "EdDSA", header),
        "later expiry": tampered(token, exp=claims["exp"] + 1),
        "more roles": tampered(token, roles=["member", "admin"]),
        "another audience": tampered(token, aud="another"),
        "another issuer": tampered(token, iss="another"),
        "another tenant's": tampered(other.token(), **claims),
        "another cluster's": Tenant(cluster[1].admin, tenant.issuer, tenant.name).token(),
        "the provider's": tenant.issuer.token(),
    }
    assert dict(zip(forged, statuses(api, forged.values()), strict=True)) == dict.fromkeys(forged, 401)
    native = concurrently(lambda key: broker.try_cli("whoami", "--json", key=key).stderr, forged.values())
    assert all("unauthenticated" in error for error in native), native
    assert statuses(api, [token]) == [200]


def test_a_token_works_on_every_node_and_through_a_gateway(cluster, provider):
    tenant = Tenant(cluster[1].admin, provider.issuer())
    topic, partition = cluster.topic_led_by(3, name=f"{tenant.name}/shop/orders")
    foreign, _ = cluster.topic_led_by(3)
    token, gateway = tenant.token(), cluster[2]
    gateway.cli("produce", topic_name(topic), "--partition", partition, key=token, stdin="native\n")
    for node in cluster.values():
        node.admin.using(token).publish(topic, {"value": "http", "partition": partition})
        assert node.admin.using(token).status(f"{foreign}/records") == 403
    assert gateway.cli("consume", topic_name(topic), key=token).split() == ["native", "http", "http", "http"]
    assert "forbidden" in gateway.try_cli("consume", topic_name(foreign), "--json", key=token).stderr


REVOCATIONS = {
    "provider deleted": lambda admin, tenant: admin.delete(f"{tenant.path}/identity-providers/sso"),
    "keys revoked": lambda admin, tenant: admin.post(f"{tenant.path}/keys/rotate", revoke_previous=True),
    "grants revoked": lambda admin, tenant: admin.patch(f"/v1/roles/{tenant.name}%2Fmember", revoke=tenant.grants),
    "role deleted": lambda admin, tenant: admin.delete(f"/v1/roles/{tenant.name}%2Fmember"),
    "expired": lambda *_: None,
}


def test_every_revocation_ends_running_readers_at_the_leader_and_through_a_gateway(cluster, provider):
    admin = cluster[1].admin

    def check(cause):
        tenant = Tenant(admin, provider.issuer(), token_lifetime_ms=int(bound(6000)) if cause == "expired" else None)
        topic, forwarded = cluster.topic_led_by(3, name=f"{tenant.name}/shop/orders")
        direct = next(one["partition"] for one in admin.items(f"{topic}/partitions") if one["replicas"] == [1])
        admin.publish(topic, *({"value": "before", "partition": at} for at in (direct, forwarded)))
        token, name = tenant.token(), topic_name(topic)
        client = admin.using(token)
        with (
            cluster[1].follow(name, "--partition", direct, key=token) as first,
            cluster[2].follow(name, "--partition", forwarded, key=token) as second,
        ):
            assert values(client.items(f"{topic}/records")) == ["before"] * 2
            until(lambda: "before" in first.printed() and "before" in second.printed())
            REVOCATIONS[cause](admin, tenant)
            exits = [first.wait(PATIENCE), second.wait(PATIENCE)]
        return exits, client.status(f"{topic}/records")

    causes = [cause for cause in REVOCATIONS if cause != "expired"]
    outcomes = dict(zip(causes, concurrently(check, causes), strict=True))
    # By itself, because its readers must start within the token's lifetime.
    outcomes["expired"] = check("expired")
    assert outcomes == {
        cause: ([1, 1], 403 if cause in ("grants revoked", "role deleted") else 401) for cause in outcomes
    }


@pytest.mark.parametrize("route", ["records", "groups/default/lease"])
def test_a_long_poll_gets_nothing_that_is_published_after_a_revocation(broker, api, pool, tenant, route):
    queue, client = api.create_queue(f"{tenant.name}/shop/jobs"), api.using(tenant.token())
    wait, principal = {"wait_ms": LONG_POLL_MS}, client.get("/v1/whoami")["description"]
    method, options = ("GET", {"params": wait}) if route == "records" else ("POST", {"body": wait})
    poll = pool.submit(client.send, method, f"{queue}/{route}", **options)
    broker.wait_for_requests(principal.split(" ", 1)[1])
    api.delete(f"{tenant.path}/identity-providers/sso")
    api.publish(queue, "secret")
    ended = poll.result()
    assert ended.json()["items"] == [] if ended.ok else failure(ended) == (401, "unauthenticated")
    assert values(api.lease(queue, wait_ms=LONG_POLL_MS)) == ["secret"]


def test_the_last_three_signing_keys_verify(api, tenant):
    tokens = [tenant.token()]
    for _ in range(3):
        assert statuses(api, tokens) == [200] * len(tokens)
        api.post(f"{tenant.path}/keys/rotate")
        tokens.append(tenant.token())
    assert statuses(api, tokens) == [401, 200, 200, 200]
    key_ids = [jwt.get_unverified_header(token)["kid"] for token in tokens[1:]]
    assert [key["kid"] for key in api.get(f"{tenant.path}/jwks")["keys"]] == key_ids
    assert [str(key["id"]) for key in api.items(f"{tenant.path}/keys")] == key_ids
    api.post(f"{tenant.path}/keys/rotate", revoke_previous=True)
    assert statuses(api, [*tokens, tenant.token()]) == [401, 401, 401, 401, 200]


def test_a_recreated_tenant_does_not_revive_tokens(api, tenant):
    token = tenant.token()
    api.delete(tenant.path)
    assert statuses(api, [token, Tenant(api, tenant.issuer, tenant.name).token()]) == [401, 200]


def test_a_recreated_provider_does_not_revive_tokens(api, tenant):
    token = tenant.token()
    api.delete(f"{tenant.path}/identity-providers/sso")
    api.put(f"{tenant.path}/identity-providers/sso", **tenant.settings)
    assert statuses(api, [token, tenant.token()]) == [401, 200]


def test_only_a_change_of_the_issuer_revokes_a_providers_tokens(api, provider, tenant):
    token, path = tenant.token(), f"{tenant.path}/identity-providers/sso"
    api.put(path, **{**tenant.settings, "mappings": [{"role": "other"}]})
    assert set(tenant.grants) <= set(api.using(token).get("/v1/whoami")["grants"])
    api.put(path, **{**tenant.settings, "issuer": provider.issuer().url})
    assert statuses(api, [token]) == [401]


def test_providers_and_signing_keys_survive_a_restart(provider, tmp_path):
    with Broker(tmp_path, oidc_trusted_hosts=provider.host) as broker:
        tenant = Tenant(broker.admin, provider.issuer())
        token, keys = tenant.token(), broker.admin.get(f"{tenant.path}/jwks")
        broker.restart()
        tenant.admin = broker.admin
        assert broker.admin.get(f"{tenant.path}/jwks") == keys
        assert statuses(broker.admin, [token, tenant.token()]) == [200, 200]
