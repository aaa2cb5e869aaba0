"""Creating and deleting ACLs and SCRAM credentials."""

from .probe import TOPIC, Fields, Probe

ANY, GROUP, CLUSTER, TRANSACTIONAL_ID = 1, 3, 4, 5
LITERAL, PREFIXED, ALLOW = 3, 4, 3
ALL, READ, WRITE, CREATE, DESCRIBE, IDEMPOTENT_WRITE = 2, 3, 4, 5, 8, 12
SHA_256, SHA_512 = 1, 2
KEY_BYTES = {SHA_256: 32, SHA_512: 64}
ACLS = {
    "create": (TOPIC, "provisioned", LITERAL, CREATE),
    "describe": (TOPIC, "provisioned", LITERAL, DESCRIBE),
    "all": (TOPIC, "provisioned", PREFIXED, ALL),
    "group": (GROUP, "a group", LITERAL, READ),
    "transaction": (TRANSACTIONAL_ID, "pay/", PREFIXED, WRITE),
    "idempotent": (CLUSTER, "kafka-cluster", LITERAL, IDEMPOTENT_WRITE),
}


def acls(p: Probe) -> None:
    def creation(kind: int, name: str, pattern: int, operation: int, principal: str = "User:app") -> Fields:
        resource = {"resource_type": kind, "resource_name": name, "resource_pattern_type": pattern}
        return resource | {"principal": principal, "host": "*", "operation": operation, "permission_type": ALLOW}

    def selection(kind: int, name: str | None, pattern: int, operation: int) -> Fields:
        resource = {"resource_type_filter": kind, "resource_name_filter": name, "pattern_type_filter": pattern}
        entry = {"principal_filter": "User:app", "host_filter": None, "operation": operation, "permission_type": ANY}
        return resource | entry

    for label in ("new", "repeated"):
        p.call("CreateAcls", label, creations=[creation(*acl) for acl in ACLS.values()])
    p.call("CreateAcls", "no-principal-type", creations=[creation(TOPIC, "a", LITERAL, READ, "app")])
    p.call("CreateAcls", "no-name", creations=[creation(TOPIC, "", LITERAL, READ)])
    p.call("CreateAcls", "cluster-name", creations=[creation(CLUSTER, "a", LITERAL, IDEMPOTENT_WRITE)])
    p.settle()
    p.call("DeleteAcls", "implied", filters=[selection(TOPIC, "provisioned", PREFIXED, READ)])
    for label, acl in ACLS.items():
        p.call("DescribeAcls", f"provisioned-{label}", **selection(*acl))
        p.call("DeleteAcls", label, filters=[selection(*acl)] * 2)
    p.settle()
    p.call("DescribeAcls", "deleted", **selection(ANY, None, ANY, ANY))


def scram_users(p: Probe) -> None:
    def upsertion(mechanism: int, iterations: int = 4096) -> Fields:
        secret = {"iterations": iterations, "salt": b"salt", "salted_password": bytes(KEY_BYTES[mechanism])}
        return {"name": "app", "mechanism": mechanism, **secret}

    def alter(label: str, **fields: list[Fields]) -> None:
        p.call("AlterUserScramCredentials", label, **fields)
        p.settle()
        p.call("DescribeUserScramCredentials", label, users=[{"name": "app"}])

    alter("few-iterations", upsertions=[upsertion(SHA_256, 4095)])
    alter("twice", upsertions=[upsertion(SHA_256), upsertion(SHA_512)])
    alter("new", upsertions=[upsertion(SHA_512)])
    alter("changed", upsertions=[upsertion(SHA_512, 8192)])
    p.call("DescribeUserScramCredentials", "duplicate", users=[{"name": "app"}] * 2)
    alter("missing", deletions=[{"name": "app", "mechanism": SHA_256}])
    alter("deleted", deletions=[{"name": "app", "mechanism": SHA_512}])
    p.call("DescribeClientQuotas", "none", components=[], strict=False)
