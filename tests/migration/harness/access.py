"""ACLs and SCRAM users, on either side."""

from typing import Any

from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from support.waiting import PATIENCE, until

from .endpoint import Endpoint, Lockgate, results
from .source import PASSWORD

MECHANISM = ScramMechanism.SCRAM_SHA_256
ANY: Any = None
ALL_ACLS = AclBindingFilter(
    ResourceType.ANY, ANY, ResourcePatternType.ANY, ANY, ANY, AclOperation.ANY, AclPermissionType.ANY
)


def acl(user: str, operation: str, kind: str, name: str, permission: str = "ALLOW", host: str = "*") -> AclBinding:
    """A name that ends in a hyphen is a prefix."""
    pattern = "PREFIXED" if name.endswith("-") else "LITERAL"
    return AclBinding(kind, name, pattern, f"User:{user}", host, operation, permission)


def acls(side: Endpoint) -> set[AclBinding]:
    return {one for one in side.admin.describe_acls(ALL_ACLS).result(PATIENCE) if one.principal.startswith("User:")}


def add_acls(side: Endpoint, *bindings: AclBinding) -> None:
    results(side.admin.create_acls(list(bindings)))
    until(lambda: acls(side) >= set(bindings))


def delete_acl(side: Endpoint, one: AclBinding) -> None:
    resource = one.restype, one.name, one.resource_pattern_type
    results(
        side.admin.delete_acls(
            [AclBindingFilter(*resource, one.principal, one.host, one.operation, one.permission_type)]
        )
    )
    until(lambda: one not in acls(side))


def scram_users(side: Endpoint) -> set[str]:
    listing: Any = side.admin.describe_user_scram_credentials()
    return set(listing.result(PATIENCE))


def add_user(side: Endpoint, user: str) -> None:
    change = UserScramCredentialUpsertion(user, ScramCredentialInfo(MECHANISM, 4096), PASSWORD.encode())
    results(side.admin.alter_user_scram_credentials([change]))
    until(lambda: user in scram_users(side))


def delete_user(side: Endpoint, user: str) -> None:
    results(side.admin.alter_user_scram_credentials([UserScramCredentialDeletion(user, MECHANISM)]))
    until(lambda: user not in scram_users(side))


def create_login(target: Lockgate, user: str, *grants: str) -> None:
    target.cluster.cli("user", "create", user, *(f"--grant={grant}" for grant in grants), stdin=PASSWORD)


def reset(side: Endpoint) -> None:
    """Removes what a test has added to a shared source."""
    results(side.admin.delete_acls([ALL_ACLS]))
    until(lambda: not acls(side))
    for user in scram_users(side) - {"root"}:
        delete_user(side, user)
