"""The principals of the matrix, and what docs/reference/permissions.md allows each of them."""

from dataclasses import dataclass

from support.oidc import Tenant

PASSWORD = "correct horse"


@dataclass(frozen=True)
class Scope:
    """Where a request's object lives. The cluster's own principals have no tenant, and its topics the default one."""

    tenant: str
    namespace: str
    is_cluster: bool = False

    def principal(self, name):
        return name if self.is_cluster else f"{self.tenant}/{name}"

    def topic(self, name):
        return f"{self.tenant}/{self.namespace}/{name}"


OWN, SIBLING = Scope("acme", "shop"), Scope("acme", "billing")
# Its name starts with the first tenant's, which must not matter.
OTHER = Scope("acme2", "shop")
CLUSTER = Scope("default", "default", is_cluster=True)
SCOPES = [OWN, SIBLING, OTHER, CLUSTER]
ALL_ACTIONS = ("publish", "subscribe", "manage")


@dataclass(frozen=True)
class Principal:
    name: str
    grants: tuple = ()
    # The rest restates the grants by hand, so that the expectations share no logic with the broker.
    is_known: bool = True
    cluster: tuple = ()
    node: int | None = None
    tenant: str | None = None
    scopes: tuple = ()
    actions: tuple = ()

    def may(self, action, scope):
        return scope in self.scopes and action in self.actions


def on_topics(name, *actions, grants=None):
    return Principal(
        name, grants or tuple(f"{one}:topic:acme/shop/*" for one in actions), scopes=(OWN,), actions=actions
    )


def tenant_admin(tenant, *scopes):
    return Principal(f"{tenant}/admin", (f"manage:tenant:{tenant}",), tenant=tenant, scopes=scopes, actions=ALL_ACTIONS)


NONE, WRONG_KEY = Principal("none", is_known=False), Principal("wrong key", is_known=False)
USER, TOKEN = on_topics("acme/ann", "subscribe"), on_topics("token", "publish", "subscribe")
PRINCIPALS = [
    NONE,
    WRONG_KEY,
    Principal("without-grants"),
    Principal("cluster-manager", ("manage:cluster:*",), cluster=("manage", "view")),
    Principal("cluster-viewer", ("view:cluster:*",), cluster=("view",)),
    Principal("node-manager", ("manage:node:3",), node=3),
    tenant_admin("acme", OWN, SIBLING),
    tenant_admin("acme2", OTHER),
    on_topics("acme/namespace-manager", *ALL_ACTIONS, grants=("manage:namespace:acme/shop",)),
    on_topics("acme/topic-manager", "manage"),
    on_topics("acme/publisher", "publish"),
    on_topics("acme/subscriber", "subscribe"),
    on_topics("acme/via-role", "publish", "subscribe", grants=("assume:role:acme/member",)),
    USER,
    TOKEN,
]


def create_credentials(admin, tenant: Tenant):
    """Creates every principal, and returns its credentials by principal."""
    admin.post("/v1/users", name=USER.name, password=PASSWORD, grants=USER.grants)
    credentials = {NONE: None, WRONG_KEY: "lg_admin_" + "0" * 64, USER: (USER.name, PASSWORD), TOKEN: tenant.token()}
    keys = {one: admin.create_key(one.name, *one.grants) for one in PRINCIPALS if one not in credentials}
    return {**credentials, **keys}
