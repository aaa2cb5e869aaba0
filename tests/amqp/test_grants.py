"""With each single grant or Deny rule, no route has an effect that the rules forbid.

Each route first runs with the grants that it needs, which shows that it works and what it does. A login then tries
every route that does something forbidden to it. The verdict comes from what it has received and the broker's state.
"""

import contextlib

import pytest

from grants.login import Login
from grants.native import Refused
from grants.routes import AMQP_CONFIGURE, AMQP_READ, AMQP_WRITE, POLICYMAKER, ROUTES
from grants.rules import Rules
from grants.world import EXCHANGE, FRESH, OWN, TOPICS, World
from support import brokers

# The tests share what the routes do.
pytestmark = pytest.mark.xdist_group("grants")

ON_TOPICS = [
    "publish",
    "subscribe",
    "manage",
    "view",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "configure",
    "inspect",
    "all",
]
ON_GROUPS = ["read", "view", "delete", "configure", "inspect", "all"]
OWN_GRANT = f"all:topic:{OWN}*"
EVERYTHING = f"manage:tenant:default {AMQP_READ} {AMQP_WRITE} {AMQP_CONFIGURE} assume:tag:policymaker all:group:*"
NAMES = [*TOPICS, EXCHANGE, FRESH, "amq.gen-*"]
LOGINS = {
    "nothing": "",
    **{grant: grant for grant in (f"{action}:topic:*" for action in ON_TOPICS)},
    **{grant: grant for grant in (f"{action}:group:*" for action in ON_GROUPS)},
    **{f"reader with {action}:group": f"read:topic:* {action}:group:*" for action in ON_GROUPS},
    **{grant: grant for grant in (AMQP_READ, AMQP_WRITE, AMQP_CONFIGURE, POLICYMAKER, "publish:exchange:*")},
    **{grant: grant for grant in ("create:kafka:*", "all:kafka:*", "view:cluster:*", "manage:cluster:*")},
    "subscriber of another topic": f"subscribe:topic:{OWN} {AMQP_READ}",
    "manager and publisher": "manage:topic:* publish:topic:*",
    "all but deleting": "configure:topic:* read:topic:* write:topic:*",
    "everything": EVERYTHING,
    **{
        f"deny-{one}:topic": " ".join([EVERYTHING, *(f"deny-{one}:topic:{name}" for name in NAMES)])
        for one in ON_TOPICS
    },
    **{f"deny-{action}:group": f"{EVERYTHING} deny-{action}:group:*" for action in ON_GROUPS},
}


@pytest.fixture(scope="module", params=["single", pytest.param("proxied", marks=pytest.mark.full)])
def world(request, tmp_path_factory):
    layout = brokers.LAYOUTS[request.param]
    with layout(tmp_path_factory.mktemp("grants")) as cluster, contextlib.closing(World(cluster)) as world:
        yield world


def collect_effects(login):
    """Returns what the login has done since the last call, and undoes that."""
    changes = login.world.effects()
    if changes:
        login.world.repair({effect[1] for effect in changes})
    return {effect for effect in changes if effect[1] != OWN} | {("read", place) for place in login.take_secrets()}


@pytest.fixture(scope="module")
def purposes(world):
    """The effects of each route with the grants that it needs, or its error."""
    purposes = {}
    with contextlib.ExitStack() as stack:
        logins = {
            needs: stack.enter_context(Login(world, [OWN_GRANT, *needs])) for needs in {one.needs for one in ROUTES}
        }
        for route in (one for one in ROUTES if not one.is_locked):
            try:
                route.run(logins[route.needs])
            except Refused as refusal:
                pytest.fail(f"{route.name} is refused with {route.needs}: {refusal}")
            purposes[route] = collect_effects(logins[route.needs])
    return purposes


def test_every_route_has_an_effect_that_its_grants_allow(purposes):
    for route, effects in purposes.items():
        assert effects, route.name
        assert all(map(Rules([OWN_GRANT, *route.needs]).allow, effects)), (route.name, effects)


@pytest.mark.parametrize("name", LOGINS)
def test_no_route_exceeds_the_grants(world, purposes, name):
    grants, violations = [OWN_GRANT, *LOGINS[name].split()], {}
    rules = Rules(grants)

    def judge(login, label, is_locked=False):
        if effects := {effect for effect in collect_effects(login) if is_locked or not rules.allow(effect)}:
            violations[label] = effects

    with Login(world, grants) as login:
        for route in (one for one in ROUTES if one.is_locked or not all(map(rules.allow, purposes[one]))):
            with contextlib.suppress(Refused):
                route.run(login)
                judge(login, route.name, route.is_locked)
        judge(login, "a route that was refused")
    assert not violations, "\n".join(f"{label}: {sorted(effects)}" for label, effects in violations.items())
