"""Every operation, for every principal and scope, on the leader and through another node."""

import pytest

from support.api import encoded, failure
from support.broker import start_cluster
from support.waiting import concurrently

from .operations import OPERATIONS, any_grant, anyone
from .principals import PASSWORD, PRINCIPALS, SCOPES, WRONG_KEY
from .targets import Target, World


@pytest.fixture(scope="module")
def world(tmp_path_factory, provider):
    directory = tmp_path_factory.mktemp("matrix")
    # Without an admin token, a loopback port serves events to anyone.
    (directory / "token").write_text("a-token-for-the-admin-port")
    settings = {"admin_token_file": directory / "token", "oidc_trusted_hosts": provider.host}
    with start_cluster(directory, [{}, {}, {"broker_visibility": "private"}], **settings) as cluster:
        yield World(cluster, provider)


@pytest.fixture(scope="module")
def routes(world):
    """The method and path of each operation."""
    paths = world.cluster[1].anonymous.get("/v1/openapi.json")["paths"]
    routes = [(one["operationId"], (method.upper(), path)) for path in paths for method, one in paths[path].items()]
    assert len(dict(routes)) == len(routes), "operation ids are unique"
    return dict(routes)


def targets(world, operation):
    for scope in operation.scopes:
        for route, node in world.nodes(operation.needs, scope).items():
            yield f"{scope.tenant}/{scope.namespace}, {route}", Target(world, node, operation, scope)


def send(target, principal, request):
    with target.world.clients[principal][target.node].send(**request) as response:
        return response.status_code, "" if request["stream"] and response.ok else response.text


def check_denied(target, principal, route):
    """Returns what is wrong with the responses for an object that exists and for one that does not."""
    operation = target.operation
    status, text = send(target, principal, target.request(*route))
    if operation.shows and status == 200 and principal.is_known:
        return f"sees {text}" if target.fill(operation.shows) in text else None
    if status not in ((401,) if not principal.is_known else (403, 404) if operation.hides else (403,)):
        return f"is not denied: {status} {text}"
    # Any grant on a topic makes it visible, and reveals which consumer groups its namespace has.
    may_know = any(part in route[1] for part in ("{topic}", "{group}", "/amqp/")) and any_grant(principal, target.scope)
    if operation.needs and not operation.shows and not may_know:
        other_status, other_text = send(target, principal, target.request(*route, target.missing))
        if (other_status, other_text.replace(target.missing, target.name)) != (status, text):
            return f"can tell {status} {text} from {other_status} {other_text}"
    return None


def check_allowed(target, principal, route):
    operation = target.operation
    if route[0] != "GET":
        (target.delete if operation.creates else target.create)()
    status, text = send(target, principal, target.request(*route))
    if status not in operation.statuses:
        return f"is not served: {status} {text}"
    return f"does not see it in {text}" if operation.shows and target.fill(operation.shows) not in text else None


def test_every_operation_has_an_expectation(routes):
    assert sorted(routes) == sorted(OPERATIONS)


@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_serves_exactly_the_principals_that_may_use_it(world, routes, name):
    operation, problems = OPERATIONS[name], []
    # On a slow machine, the whole matrix outlasts one token.
    world.renew_token()
    for place, target in targets(world, operation):
        target.create()
        # The denied go first, while the object is unchanged. The wrong key has the next test.
        cells = [(operation.allows(one, target.scope), one) for one in PRINCIPALS if one != WRONG_KEY]
        for is_allowed, principal in sorted(cells, key=lambda cell: cell[0]):
            if problem := (check_allowed if is_allowed else check_denied)(target, principal, routes[name]):
                problems.append(f"{place}: {principal.name} {problem[:400]}")
            if is_allowed and name == "rotate_signing_key":
                world.renew_token()
        if operation.needs == "node":
            target.create()
        if routes[name][0] != "GET":
            world.cluster.sync()
    assert not problems, "\n".join(problems)


def test_a_wrong_key_is_rejected_by_every_operation_that_needs_credentials(world, routes):
    cells = [(name, place, target) for name, one in OPERATIONS.items() for place, target in targets(world, one)]

    def check(cell):
        name, place, target = cell
        target.extra["cursor"] = "0"
        status, _ = send(target, WRONG_KEY, target.request(*routes[name]))
        return None if status == (200 if target.operation.allows is anyone else 401) else (name, place, status)

    assert [problem for problem in concurrently(check, cells) if problem] == []


@pytest.mark.parametrize(
    "grant",
    [
        "manage:cluster:*",
        "view:cluster:*",
        "manage:node:1",
        "manage:tenant:acme2",
        "manage:namespace:acme2/shop",
        "subscribe:topic:acme2/shop/orders",
        "subscribe:topic:acme*/*/*",
        "subscribe:topic:*/*/*",
        "subscribe:topic:orders",
        "assume:role:acme2/member",
    ],
)
def test_a_tenant_admin_grants_nothing_outside_the_tenant(world, grant):
    admin = next(clients[2] for principal, clients in world.clients.items() if principal.name == "acme/admin")
    before = admin.items("/v1/policies")
    for method, path, body in [
        ("POST", "/v1/api-keys", {"name": "acme/new", "grants": [grant]}),
        ("POST", "/v1/users", {"name": "acme/new", "password": PASSWORD, "grants": [grant]}),
        ("POST", "/v1/roles", {"name": "acme/new", "grants": [grant]}),
        ("PATCH", f"/v1/api-keys/{encoded('acme/admin')}", {"grant": [grant]}),
        ("PATCH", f"/v1/roles/{encoded('acme/member')}", {"grant": [grant]}),
    ]:
        assert failure(admin.send(method, path, body))[0] in (400, 403)
    assert admin.items("/v1/policies") == before


def test_a_tenant_admin_reaches_no_other_tenant_through_a_name_in_a_request(world):
    admin = next(clients[2] for principal, clients in world.clients.items() if principal.name == "acme/admin")
    own, foreign = "/v1/tenants/acme/namespaces/shop", "acme2/shop/orders"
    for method, path, body in [
        ("POST", f"{own}/topics", {"name": "leak", "kind": "queue", "settings": {"dead_letter": foreign}}),
        ("PATCH", f"{own}/topics/jobs", {"set": {"dead_letter": foreign}}),
        ("PATCH", f"{own}/topics/jobs/groups/default", {"set": {"dead_letter": foreign}}),
        ("POST", f"{own}/topics/jobs/groups", {"name": "leak", "settings": {"dead_letter": foreign}}),
        ("POST", f"{own}/groups/leak/reset", {"to": "earliest", "topics": [foreign]}),
    ]:
        assert failure(admin.send(method, path, body))[0] in (400, 403), path
    # This is a valid AMQP name, in the tenant's own namespace.
    assert admin.status(f"{own}/topics/{encoded('../../' + foreign)}/records") == 404


def test_a_cluster_viewer_sees_topics_only_in_the_assignments(world):
    viewer = next(clients[2] for principal, clients in world.clients.items() if principal.name == "cluster-viewer")
    assert {scope.topic("orders") for scope in SCOPES} <= {one["topic"] for one in viewer.items("/v1/assignments")}
    assert viewer.get("/v1/snapshot")["topics"] == []
    for path in ("/v1/moves", "/v1/system/health", "/v1/connections"):
        text = str(viewer.get(path))
        assert [scope for scope in SCOPES if scope.topic("orders") in text] == [], path
