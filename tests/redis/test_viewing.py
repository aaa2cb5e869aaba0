"""The CLI and HTTP show the collections that Redis clients store."""

import json
import urllib.error
import urllib.request

import pytest

from support.waiting import PATIENCE


@pytest.fixture
def filled(cache, resp):
    commands = [("SET", "string", "v"), ("HSET", "hash", "f", b"\xff"), ("SADD", "set", *range(2500))]
    commands += [("ZADD", "zset", "inf", "b", 1.5, "a"), ("RPUSH", "list", *range(2500)), ("EXPIRE", "hash", 3600)]
    assert resp.pipeline(commands) == ["OK", 1, 2500, 2, 2500, 1]
    resp.pipeline([("XADD", "stream", "1-1", "f", "v", "f", "w"), ("XGROUP", "CREATE", "stream", "g", 0)])
    return cache


def test_the_cli_prints_collections(single, filled):
    def lines(*arguments):
        return single.cli("cache", arguments[0], filled.topic, *arguments[1:]).splitlines()

    assert lines("get", "zset", "string") == ["a\t1.5", "b\tinf", "v"]
    assert lines("get", "stream") == ["1-1\tf\tv\tf\tw"]
    assert lines("get", "list") == [str(number) for number in range(2500)]
    assert sorted(map(int, lines("get", "set"))) == list(range(2500))
    [entry] = map(json.loads, lines("get", "hash", "--json"))
    assert (entry["type"], entry["element"], entry["value_base64"]) == ("hash", "f", "/w==")
    listed = {key: (kind, length) for kind, _, length, _, key in map(str.split, lines("keys", "--long"))}
    lengths = {"string": "-", "hash": "1", "set": "2500", "zset": "2", "list": "2500", "stream": "1"}
    assert listed == {key: (key, length) for key, length in lengths.items()}


def test_http_describes_collections_and_pages_through_them(single, filled):
    broker, namespace = single.nodes[1], filled.topic.split("/")[1]

    def call(path, body=None):
        url = f"{broker.url}/v1/tenants/default/namespaces/{namespace}/topics/cache/cache/{path}"
        headers = {"authorization": f"Bearer {broker.key}", "content-type": "application/json"}
        request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=PATIENCE) as response:
            return json.load(response)

    collection, string, missing = call("get", {"keys": ["hash", "string", "missing"]})["items"]
    assert (collection["type"], collection["elements"], collection["value"]) == ("hash", 1, None)
    assert collection["ttl_ms"] > 0
    assert (string["value"], "type" in string, missing) == ("v", False, None)
    assert call("elements?key=zset")["items"] == [{"element": "a", "score": "1.5"}, {"element": "b", "score": "inf"}]
    stream = call("elements?key=stream")
    assert stream["items"] == [{"element": "1-1", "fields": [{"name": "f", "value": one} for one in "vw"]}]
    assert stream["groups"] == [{"name": "g", "consumers": 0, "pending": 0, "unread": 1}]
    first = call("elements?key=list&limit=2")
    second = call(f"elements?key=list&limit=2&cursor={first['next']}")
    assert [item["element"] for item in first["items"] + second["items"]] == ["0", "1", "2", "3"]
    for path, problem in [("entry?key=hash", b"holds a hash"), ("elements?key=string", b"holds a string")]:
        with pytest.raises(urllib.error.HTTPError) as raised:
            call(path)
        with raised.value as response:
            assert (response.code, problem in response.read()) == (400, True)
