"""schemathesis against the OpenAPI description: no server error, and no response that it does not document.

Only `/v1/events` is left out, because it never ends. `constrain` lists the values that are replaced.
"""

import os
import random

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from access.operations import OPERATIONS
from support.broker import Broker
from support.oidc import Tenant
from support.waiting import PATIENCE, until

EXAMPLES = int(os.environ.get("LOCKGATE_FUZZ_EXAMPLES", "8"))
SEED = int(os.environ.get("LOCKGATE_FUZZ_SEED", "1"))
CHECKS = [not_a_server_error, status_code_conformance, content_type_conformance, response_schema_conformance]
TOPIC = "/v1/tenants/acme/namespaces/shop/topics/jobs"
CACHE = "/v1/tenants/acme/namespaces/shop/topics/sessions"
MAX_WAIT_MS, MAX_PARTITIONS = 20, 4


class Fixture:
    """A broker with one object of each kind, so that requests get past the check for existence."""

    def __init__(self, broker, provider):
        self.broker, self.admin, self.provider = broker, broker.admin, provider
        self.tenant = Tenant(self.admin, provider.issuer(), "acme")
        self.admin.create_queue("acme/shop/failed")
        self.admin.create_topic("acme/shop/orders")
        self.admin.create_topic("acme/shop/sessions", kind="cache", partitions=2)
        self.admin.post("/v1/users", name="acme/victim", password="a password")
        self.schema = schemathesis.openapi.from_dict(self.admin.get("/v1/openapi.json"))

    def restore(self):
        """Recreates what earlier operations have changed or deleted, and returns values that name real objects."""
        admin = self.admin
        admin.send("DELETE", TOPIC)
        admin.create_queue("acme/shop/jobs", dead_letter="acme/shop/failed")
        admin.publish(TOPIC, {"key": "k", "value_base64": "/wA=", "headers": [{"name": "h"}]}, *"abcdef")
        admin.settle(TOPIC, admin.lease(TOPIC), action="fail")
        until(lambda: admin.items(f"{TOPIC}/dead-letters"))
        admin.post("/v1/tenants/acme/namespaces/shop/groups/default/reset", to="earliest", topics=["orders"])
        admin.put("/v1/tenants/acme/identity-providers/sso", **self.tenant.settings)
        for path in ("/v1/api-keys", "/v1/roles"):
            admin.send("POST", path, {"name": "acme/victim"})
        admin.put("/v1/certificate-rules/cn:victim", kind="api_key", principal="acme/victim")
        path = {"tenant": "acme", "namespace": "shop", "topic": "jobs", "group": "default", "partition": 0, "id": 1}
        path |= {"cursor": "billing", "provider": "sso", "name": "acme%2Fvictim"}
        query = {"since": admin.get("/v1/snapshot")["cursor"], "from": "newest", "positions": "0:1", "partition": 0}
        body = {"receipts": [admin.lease(TOPIC)[0]["receipt"]], "to": "last:1", "topics": ["orders"], "settings": {}}
        body |= {"tenant": "acme", "subject_token": self.tenant.issuer.token(), "principal": "acme/victim"}
        body |= {"name": "new", "password": "a password", "grants": [], "mappings": [{"role": "member"}], "set": {}}
        body |= {"exchange": "amq.fanout", "source": "amq.fanout", "destination": "jobs"}
        return path, {**query, "topic": "acme/shop/jobs"}, body

    def restore_cache(self):
        """Like `restore`, for the operations on a cache."""
        position = self.admin.get(f"{CACHE}/cache/changes")["next"]
        self.admin.put(f"{CACHE}/cache/entry", key_base64="/wA=", value_base64="/wA=", ttl_ms=3_600_000)
        version = self.admin.put(f"{CACHE}/cache/entry", key="k", value="1")["version"]
        path, entry = {"tenant": "acme", "namespace": "shop", "topic": "sessions"}, {"key": "k", "if_version": version}
        return path, {**entry, "prefix": "", "after": position}, {**entry, "keys": ["k", "x"], "keys_base64": ["/wA="]}


def make_real(case, real, choices):
    """Replaces most generated names with those of real objects."""
    for generated, known in zip((case.path_parameters, case.query, case.body), real, strict=True):
        for name in sorted(known.keys() & generated.keys()) if isinstance(generated, dict) else []:
            if choices.random() < 0.9:
                generated[name] = known[name]
    if "certificate-rules/" in case.path and case.path_parameters["name"] == "acme%2Fvictim":
        case.path_parameters["name"] = "cn:victim"


def constrain(case, own_url):
    """Keeps waits short, topics small, the administrator's key valid, and the broker from fetching generated URLs."""
    for fields in (case.query, case.body):
        for name, small, allowed in [("wait_ms", MAX_WAIT_MS, 30_000), ("partitions", MAX_PARTITIONS, 1024)]:
            text = str(fields.get(name)) if isinstance(fields, dict) else ""
            if text.isascii() and text.isdigit() and small < int(text) <= allowed:
                fields[name] = small
    if (case.path_parameters or {}).get("name") == "admin":
        case.path_parameters["name"] = "other"
    if "identity-providers/" in case.path and isinstance(case.body, dict):
        for name in ("issuer", "jwks_url"):
            if isinstance(case.body.get(name), str):
                case.body[name] = own_url if name == "issuer" else f"{own_url}/keys"
    # The server also reads a structure from an array of its fields, which would get past the lines above.
    if isinstance(case.body, list):
        case.body = []


@pytest.fixture(scope="module")
def fixture(tmp_path_factory, provider):
    with Broker(tmp_path_factory.mktemp("fuzzed"), oidc_trusted_hosts=provider.host) as broker:
        yield Fixture(broker, provider)
        assert "cannot get the keys" not in broker.log(), "only the tests' own provider may be asked for keys"


@pytest.mark.parametrize("name", [name for name in OPERATIONS if name != "follow_events"])
def test_responses_conform_to_the_description(fixture, name):
    operation, statuses = fixture.schema.find_operation_by_id(name), set()
    real = fixture.restore_cache() if OPERATIONS[name].needs == "cache" else fixture.restore()
    modes = schemathesis.GenerationMode
    has_input = operation.body or operation.query or operation.path_parameters
    cases = operation.as_strategy(generation_mode=modes.POSITIVE)
    if has_input:
        cases |= operation.as_strategy(generation_mode=modes.NEGATIVE)
    choices = random.Random(SEED)

    @seed(SEED)
    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(cases)
    def check(case):
        make_real(case, real, choices)
        constrain(case, fixture.tenant.issuer.url)
        headers = {"Authorization": f"Bearer {fixture.broker.key}"}
        response = case.call(fixture.broker.url, fixture.admin.session, headers, timeout=PATIENCE)
        statuses.add(response.status_code)
        case.validate_response(response, checks=CHECKS)

    check()
    assert statuses - {401}, "the fuzzer has locked itself out"
