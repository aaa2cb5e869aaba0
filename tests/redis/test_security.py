"""Authentication, namespaces, permissions, revocation and TLS."""

import contextlib
from dataclasses import replace

import pytest

from harness.caches import Cache, create_topic
from harness.certificates import self_signed
from harness.clients import CLIENTS, ClientError
from harness.resp import Connection, code, encode
from support import brokers
from support.tokens import start_provider
from support.waiting import concurrently, unique, until

full = pytest.mark.full
PASSWORD = "correct horse: battery"
READS = [(name, "k") for name in ("GET", "MGET", "EXISTS", "STRLEN", "TYPE", "TTL", "PEXPIRETIME")] + [("SCAN", 0)]
GET_SCRIPT = "return redis.call('get', KEYS[1])"
READS += [("KEYS", "*"), ("WATCH", "k"), ("EVAL_RO", GET_SCRIPT, 1, "k"), ("SCRIPT", "LOAD", GET_SCRIPT)]
READS += [("HGETALL", "h"), ("LRANGE", "l", 0, -1), ("SINTER", "s"), ("ZSCORE", "z", "m"), ("GETRANGE", "k", 0, 1)]
WRITES = [("SET", "k", 1), ("MSET", "k", 1), ("SETEX", "k", 3600, 1), ("SETNX", "k", 1), ("EXPIRE", "k", 3600)]
WRITES += [("PERSIST", "k"), ("DEL", "k"), ("UNLINK", "k"), ("SCRIPT", "FLUSH")]
WRITES += [("HSET", "h", "f", 1), ("LPUSH", "l", 1), ("SADD", "s", 1), ("ZADD", "z", 1, "m")]
READING_WRITES = [("INCR", "k"), ("DECRBY", "k", 0), ("INCRBYFLOAT", "k", 0), ("GETEX", "k", "PERSIST")]
READING_WRITES += [("GETSET", "k", 1), ("SET", "k", 1, "GET"), ("GETDEL", "k")]
READING_WRITES += [("MSETNX", "k", 1), ("RENAME", "k", "{k}2"), ("EVAL", GET_SCRIPT, 1, "k"), ("FLUSHDB",)]
READING_WRITES += [("HINCRBY", "h", "f", 1), ("LPOP", "l"), ("SPOP", "s"), ("APPEND", "k", 1)]
READS += [("XRANGE", "x", "-", "+"), ("XLEN", "x"), ("XREAD", "BLOCK", 1, "STREAMS", "x", 0), ("PFCOUNT", "p")]
READS += [("SORT_RO", "l")]
WRITES += [("XADD", "x", "*", "f", 1), ("XDEL", "x", 1), ("XTRIM", "x", "MAXLEN", 5)]


@pytest.fixture(scope="session")
def provider():
    with start_provider() as provider:
        yield provider


@pytest.fixture(scope="session")
def secured(tmp_path_factory, provider):
    """A broker that requires credentials, with the user `ann`."""
    with brokers.single(tmp_path_factory.mktemp("secured"), oidc_trusted_hosts=provider.host) as cluster:
        create_topic(cluster, "cache")
        cluster.cli("user", "create", "ann", "--grant", "manage:namespace:default/default", stdin=PASSWORD)
        yield cluster


def create_tenant(cluster):
    """A tenant with the role `member`, and a cache in its namespaces `default` and `shop`."""
    name = unique("tenant")
    cluster.cli("tenant", "create", name)
    cluster.cli("role", "create", f"{name}/member", "--grant", f"manage:tenant:{name}")
    for namespace in ("default", "shop"):
        create_topic(cluster, f"{name}/{namespace}/cache", partitions=4)
    return name


@pytest.fixture
def tenant(secured):
    return create_tenant(secured)


def with_key(cluster, name, *grants):
    key = cluster.cli("key", "create", name, *(f"--grant={grant}" for grant in grants)).strip()
    return Cache(cluster.address, password=key)


def with_credentials(request, tmp_path, layout):
    """Creating a key would make the shared `proxied` cluster require credentials."""
    return brokers.proxied(tmp_path) if layout == "proxied" else contextlib.nullcontext(request.getfixturevalue(layout))


def loses_access(connection):
    try:
        return code(connection.call("GET", "k")) in ("NOAUTH", "NOPERM", "WRONGPASS")
    except ConnectionError:
        return True


def round_trip(kind, cache):
    key = unique("key")
    with kind(cache) as client:
        assert client.run([("SET", key, 41), ("INCR", key)]) == ["OK", "42"]
    return key


def test_nothing_is_served_before_a_login(secured):
    commands = [*READS, *WRITES, *READING_WRITES, ("DBSIZE",), ("INFO",), ("HELLO", 3)]
    with Connection(secured.address) as connection:
        assert [code(reply) for reply in connection.pipeline(commands)] == ["NOAUTH"] * len(commands)
        assert connection.pipeline([("AUTH", "ann", PASSWORD), ("GET", "k")]) == ["OK", None]


def test_wrong_credentials_get_one_error_and_no_access(secured):
    wrong_key = "lg_admin_" + "0" * 64
    logins = [("AUTH", "ann", "wrong"), ("AUTH", "nobody", "wrong"), ("AUTH", wrong_key), ("AUTH", PASSWORD)]
    logins += [("AUTH", "default:shop", wrong_key), ("HELLO", 3, "AUTH", "ann", "wrong")]

    def attempt(login):
        with Connection(secured.address) as connection:
            connection.send(encode(*login) + encode("SET", "intruder", 1) + encode("QUIT"))
            error, *rest = connection.replies_until_closed()
            assert (code(error), [code(reply) for reply in rest[:1]]) in [("WRONGPASS", []), ("WRONGPASS", ["NOAUTH"])]
            return error

    errors = concurrently(attempt, logins)
    assert errors[0] == errors[1], "the error reveals whether the user exists"
    with Cache(secured.address, user="ann", password=PASSWORD).connect() as connection:
        assert connection.call("GET", "intruder") is None
    assert PASSWORD not in secured.nodes[1].log()


def test_a_command_is_limited_to_64_kib_before_a_login(secured):
    command = encode("ECHO", bytes(65 << 10))
    with Connection(secured.address) as connection:
        with contextlib.suppress(ConnectionError):
            connection.send(command)
        [error] = connection.replies_until_closed()
        assert error.text.startswith("ERR Protocol error")
    with Connection(secured.address) as connection:
        connection.send(encode("AUTH", "ann", PASSWORD) + command)
        assert [connection.read(), connection.read()] == ["OK", bytes(65 << 10)]


@pytest.mark.parametrize("namespace", ["default", "shop"])
@pytest.mark.parametrize("kind", ["user", "key", pytest.param("token", marks=full)])
def test_clients_use_the_cache_in_the_namespace_of_their_login(secured, provider, tenant, kind, namespace):
    grant, suffix = f"manage:tenant:{tenant}", "" if namespace == "default" else f":{namespace}"
    if kind == "user":
        secured.cli("user", "create", f"{tenant}/bob", "--grant", grant, stdin=PASSWORD)
        cache = Cache(secured.address, user=f"{tenant}/bob{suffix}", password=PASSWORD)
    else:
        cache = replace(with_key(secured, f"{tenant}/app", grant), user=f"default{suffix}" if suffix else None)
    if kind == "token":
        cache = replace(cache, password=provider.token(secured.nodes[1], tenant, "member"))
    keys = concurrently(lambda client: round_trip(client, cache), CLIENTS)
    for name in ("default", "shop"):
        stored = secured.cli("cache", "keys", f"{tenant}/{name}/cache").split()
        assert sorted(stored) == (sorted(keys) if name == namespace else [])


@full
def test_clients_report_missing_and_wrong_credentials(secured):
    def check(case):
        kind, login = case
        with pytest.raises(ClientError, match=r"NOAUTH|WRONGPASS|Authentication"):
            round_trip(kind, Cache(secured.address, **login))

    concurrently(check, [(kind, login) for kind in CLIENTS for login in ({}, {"user": "ann", "password": "wrong"})])


@pytest.mark.parametrize("layout", ["secured", pytest.param("proxied", marks=full)])
def test_a_second_login_replaces_the_first_unless_it_fails(request, tmp_path, layout):
    with with_credentials(request, tmp_path, layout) as cluster:
        tenant, keys = create_tenant(cluster), list("abcdefgh")
        owner = with_key(cluster, f"{tenant}/owner", f"manage:tenant:{tenant}").password
        reader = with_key(cluster, f"{tenant}/reader", f"subscribe:topic:{tenant}/default/cache").password
        with Connection(cluster.address) as connection:
            cluster.sync()
            assert connection.call("AUTH", reader) == "OK"
            assert connection.pipeline([("AUTH", owner)] * 2) == ["OK"] * 2
            connection.store(dict.fromkeys(keys, "v"))
            assert connection.pipeline([("AUTH", "default:shop", owner), ("EXISTS", *keys)]) == ["OK", 0]
            assert connection.call("HELLO", 3, "AUTH", "default", reader)[b"proto"] == 3
            assert code(connection.call("AUTH", "default:shop", owner + "0")) == "WRONGPASS"
            assert {code(connection.call("DEL", key)) for key in keys} == {"NOPERM"}
            assert connection.call("EXISTS", *keys) == len(keys)


def test_transactions_and_scripts_do_no_more_than_the_grants_allow(secured, tenant):
    topic, delete = f"{tenant}/default/cache", "return redis.pcall('getdel', KEYS[1])"
    reader, writer = (with_key(secured, f"{tenant}/{one}", f"{one}:topic:{topic}") for one in ("subscribe", "publish"))
    with reader.connect() as reading, writer.connect() as writing:
        assert writing.transaction(("SET", "k", "secret")) == ["OK"]
        digest = reading.call("SCRIPT", "LOAD", delete)
        for connection in (reading, writing):
            assert code(connection.transaction(("GET", "k"), ("DEL", "k"))) == "NOPERM"
            assert code(connection.call("EVALSHA", digest, 1, "k")) == "NOPERM"
        assert code(writing.transaction(("DEL", "k"), ("EVAL_RO", GET_SCRIPT, 1, "k"))) == "NOPERM"
        for name, *arguments in [*WRITES, *READING_WRITES]:
            assert code(reading.call("EVAL_RO", "return redis.pcall(unpack(ARGV))", 1, "k", name, *arguments)), name
        assert reading.transaction(("GET", "k")) == [b"secret"]


def test_a_revocation_applies_to_a_queued_transaction(secured, tenant):
    name, topic = f"{tenant}/app", f"{tenant}/default/cache"
    with with_key(secured, name, f"publish:topic:{topic}", f"subscribe:topic:{topic}").connect() as connection:
        assert connection.pipeline([("MULTI",), ("SET", "k", "v")]) == ["OK", "QUEUED"]
        secured.cli("key", "revoke", name, f"publish:topic:{topic}")
        assert (code(connection.call("EXEC")), connection.call("GET", "k")) == ("NOPERM", None)
        secured.cli("key", "grant", name, f"publish:topic:{topic}")
        assert connection.transaction(("SET", "k", "v")) == ["OK"]


def test_a_namespace_in_the_login_reaches_no_other_tenant(secured, tenant):
    key = with_key(secured, f"{tenant}/app", f"manage:tenant:{tenant}").password
    secured.cli("cache", "put", "cache", "secret", "v")

    def attempt(namespace):
        with Connection(secured.address) as connection:
            connection.send(encode("AUTH", f"default:{namespace}", key) + encode("GET", "secret") + encode("QUIT"))
            replies = connection.replies_until_closed()
            assert any(map(code, replies))
            assert b"v" not in replies

    concurrently(attempt, ["default/default", "../default/default", "*"])


@pytest.mark.parametrize("layout", ["secured", pytest.param("proxied", marks=full)])
def test_grants_decide_which_commands_run(request, tmp_path, layout):
    cases = {(): [], ("manage",): [], ("subscribe",): READS, ("publish",): WRITES}
    cases[("publish", "subscribe")] = everything = READS + WRITES + READING_WRITES
    with with_credentials(request, tmp_path, layout) as cluster:
        tenant = create_tenant(cluster)
        cluster.cli("cache", "put", f"{tenant}/default/cache", "to-flush", "v")
        for actions, allowed in cases.items():
            grants = (f"{action}:topic:{tenant}/default/cache" for action in actions)
            cache = with_key(cluster, f"{tenant}/{unique('key')}", *grants)
            with Connection(cache.address) as connection:
                cluster.sync()
                assert connection.call("AUTH", cache.password) == "OK"
                outcomes = {command: code(connection.call(*command)) for command in everything}
            assert outcomes == {command: None if command in allowed else "NOPERM" for command in everything}, actions


def test_consuming_a_stream_needs_both_grants(secured, tenant):
    grants = [f"{action}:topic:{tenant}/default/cache" for action in ("publish", "subscribe")]
    commands = [("XREADGROUP", "GROUP", "g", "c", *block, "STREAMS", "x", ">") for block in ([], ["BLOCK", 1])]
    commands += [("XCLAIM", "x", "g", "c", 0, 1), ("XAUTOCLAIM", "x", "g", "c", 0, 0)]
    with with_key(secured, f"{tenant}/both", *grants).connect() as both:
        assert both.pipeline([("XADD", "x", 1, "f", "secret"), ("XGROUP", "CREATE", "x", "g", 0)]) == [b"1-0", "OK"]
        forbidden = [("XINFO", "STREAM", "x"), ("XPENDING", "x", "g")], [("XACK", "x", "g", 1)]
        for grant, others in zip(grants, forbidden, strict=True):
            with with_key(secured, f"{tenant}/{unique('key')}", grant).connect() as connection:
                assert set(map(code, connection.pipeline(commands + others))) == {"NOPERM"}
        assert [b"secret" in repr(reply).encode() for reply in both.pipeline(commands)] == [True, False, True, True]


def test_tracking_by_prefix_needs_the_subscribe_grant(secured, tenant):
    with with_key(secured, f"{tenant}/writer", f"publish:topic:{tenant}/default/cache").connect(3) as connection:
        assert code(connection.call("CLIENT", "TRACKING", "ON", "BCAST")) == "NOPERM"


def test_channels_need_grants(secured, tenant):
    topic = f"{tenant}/default/cache"
    reader, writer = (with_key(secured, f"{tenant}/{one}", f"{one}:topic:{topic}") for one in ("subscribe", "publish"))
    with reader.connect() as reading, writer.connect() as writing:
        for command in [("SUBSCRIBE", "news"), ("PSUBSCRIBE", "*"), ("SSUBSCRIBE", "news"), ("PUBSUB", "CHANNELS")]:
            assert code(writing.call(*command)) == "NOPERM", command
        assert code(reading.call("PUBLISH", "news", "forged")) == "NOPERM"
        assert code(reading.transaction(("PUBLISH", "news", "forged"))) == "NOPERM"
        assert code(reading.call("EVAL_RO", "return redis.call('publish', 'news', 'forged')", 0))
        assert reading.call("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
        assert writing.call("PUBLISH", "news", "first") == 1
        assert reading.read() == [b"message", b"news", b"first"]
        secured.cli("key", "revoke", f"{tenant}/subscribe", f"subscribe:topic:{topic}")
        writing.call("PUBLISH", "news", "second")
        assert reading.replies_until_closed() == []


def test_a_first_write_without_permission_to_create_names_the_remedy(secured, tenant):
    topic = f"{tenant}/new/cache"
    cache = with_key(secured, f"{tenant}/app", *(f"{one}:topic:{topic}" for one in ("publish", "subscribe")))
    with replace(cache, user="default:new").connect() as connection:
        assert connection.pipeline([("GET", "k"), ("LLEN", "k")]) == [None, 0]
        remedy = f"topic create {topic} --kind cache"
        for command in [("SET", "k", 1), ("LPUSH", "k", 1), ("EVAL", "return 1", 0), ("SUBSCRIBE", "news")]:
            assert f"lockgate {remedy}" in connection.call(*command).text, command
        secured.cli(*remedy.split())
        assert connection.call("LPUSH", "k", 1) == 1


def test_revocations_apply_to_open_connections(secured, tenant):
    name, topic = f"{tenant}/app", f"{tenant}/default/cache"
    with with_key(secured, name, f"publish:topic:{topic}", f"subscribe:topic:{topic}").connect() as connection:
        assert connection.call("SET", "k", "before") == "OK"
        secured.cli("key", "revoke", name, f"publish:topic:{topic}")
        assert code(connection.call("SET", "k", "after")) == "NOPERM"
        assert connection.call("GET", "k") == b"before"
        secured.cli("key", "delete", name)
        assert loses_access(connection)


@full
def test_an_expired_token_loses_access(secured, provider, tenant):
    token = provider.token(secured.nodes[1], tenant, "member", token_lifetime_ms=5000)
    with Cache(secured.address, password=token).connect() as connection:
        assert connection.call("SET", "k", "v") == "OK"
        until(lambda: loses_access(connection))


def test_an_anonymous_connection_loses_access_when_the_first_key_is_created(tmp_path):
    with brokers.single(tmp_path) as cluster, Connection(cluster.address) as connection:
        create_topic(cluster, "cache")
        assert connection.call("SET", "k", "v") == "OK"
        cluster.cli("key", "create", "first")
        assert loses_access(connection)


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=full)])
def test_clients_log_in_over_tls(tmp_path, layout):
    certificate, key = self_signed(tmp_path)
    with brokers.LAYOUTS[layout](tmp_path, tls_cert_file=certificate, tls_key_file=key) as cluster:
        cluster.cli("user", "create", "ann", "--grant", "manage:namespace:default/default", stdin=PASSWORD)
        create_topic(cluster, "cache", partitions=4)
        cache = Cache(cluster.address, user="ann", password=PASSWORD, ca=str(certificate))
        concurrently(lambda client: round_trip(client, cache), CLIENTS)
        with Connection(cluster.address) as plaintext:
            plaintext.send(encode("AUTH", "ann", PASSWORD) + encode("SET", "plaintext", 1))
            with contextlib.suppress(ConnectionError):
                assert b"+OK" not in plaintext.file.read()
        assert cluster.json("cache", "stats", "cache")["keys"] == len(CLIENTS)


@pytest.mark.parametrize(("denied", "allowed"), [("read", WRITES), ("write", READS), ("all", [])])
def test_a_deny_rule_applies_to_an_open_connection(secured, tenant, denied, allowed):
    name, everything = f"{tenant}/{unique('key')}", READS + WRITES + READING_WRITES
    cache = with_key(secured, name, f"manage:tenant:{tenant}")
    with Connection(cache.address) as connection:
        assert connection.pipeline([("AUTH", cache.password), ("SET", "kept", 1), ("GET", "k")]) == ["OK", "OK", None]
        secured.cli("key", "grant", name, f"deny-{denied}:topic:{tenant}/default/cache")
        outcomes = {command: code(connection.call(*command)) for command in everything}
    assert outcomes == {command: None if command in allowed else "NOPERM" for command in everything}
