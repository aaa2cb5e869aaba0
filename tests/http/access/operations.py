"""Who may use each OpenAPI operation, according to docs/reference/permissions.md, and a request that tries it.

In paths and bodies, `$name` is the object: one that exists, or one that does not. `Target` defines the other variables.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from .principals import CLUSTER, OTHER, OWN, PASSWORD, SCOPES


def anyone(_who, _scope):
    return True


def authenticated(who, _scope):
    return who.is_known


def cluster_viewer(who, _scope):
    return "view" in who.cluster


def cluster_manager(who, _scope):
    return "manage" in who.cluster


def node_manager(who, scope):
    return "manage" in who.cluster or (who.node == 3 and scope == OWN)


def tenant_manager(who, scope):
    return "manage" in who.cluster or who.tenant == scope.tenant


def tenant_viewer(who, scope):
    return "view" in who.cluster or who.tenant == scope.tenant


def tenant_visible(who, scope):
    return tenant_viewer(who, scope) or any(own.tenant == scope.tenant for own in who.scopes)


def any_grant(who, scope):
    return scope in who.scopes


def on_topic(*actions):
    return lambda who, scope: all(who.may(action, scope) for action in actions)


publisher, subscriber, topic_manager = on_topic("publish"), on_topic("subscribe"), on_topic("manage")
policy_maker = on_topic("manage", "publish", "subscribe")


def subscriber_or_manager(who, scope):
    return subscriber(who, scope) or topic_manager(who, scope)


def transaction_operator(who, scope):
    return cluster_manager(who, scope) or topic_manager(who, scope)


@dataclass(frozen=True)
class Operation:
    allows: Callable
    # The kind of object, which `Target` creates before the request.
    needs: str | None = None
    # Values of the path's parameters, besides the tenant and the namespace.
    path: dict | None = None
    body: dict | None = None
    query: dict | None = None
    # The statuses of an allowed request.
    statuses: tuple = (200, 201, 204)
    # A listing may answer anyone, but shows this text only to principals that it allows.
    shows: str | None = None
    # An object that is not visible is reported as missing.
    hides: bool = False
    # The request creates the object, so it must not exist before.
    creates: bool = False
    scopes: tuple = tuple(SCOPES)


def of_cluster(allows, **options):
    return Operation(allows, scopes=(CLUSTER,), **options)


def of_node(allows, **options):
    return Operation(allows, "node", {"id": "$name"}, scopes=(OWN, OTHER), **options)


def of_tenant(allows, path=None, needs="tenant", **options):
    return Operation(allows, needs, {"tenant": "$name", **(path or {})}, scopes=(OWN, OTHER), **options)


def of_principal(kind, **options):
    return Operation(tenant_manager, kind, {"name": "$principal"}, scopes=(OWN, OTHER, CLUSTER), **options)


def of_topic(allows, needs="topic", **options):
    path = {"topic": "$name", "group": "audit", "partition": "0", "cursor": "billing"}
    return Operation(allows, needs, path, **options)


def of_group(allows, **options):
    return Operation(allows, "consumer_group", {"group": "$name"}, **options)


def of_amqp(allows, **options):
    return Operation(allows, "amqp", {"name": "$name"}, **options)


def in_tenant(allows, needs, **options):
    return Operation(allows, needs, scopes=(OWN, OTHER), **options)


GRANT = {"grant": ["publish:topic:$tenant/$namespace/granted"]}
PROVIDER = {"issuer": "$issuer/$name", "audience": "matrix", "mappings": [{"role": "member"}]}
RECEIPTS = {"receipts": ["$receipt"]}
SIGN_IN = {"tenant": "$tenant", "redirect_uri": "http://localhost/"}
BINDING = {"source": "$name", "destination": "$name"}
POLICY = {"pattern": "^unused", "definition": {"max-length": 1}}
KEY = {"key": "k"}
RULE = {"name": "cn:$name"}
# The listed name of a topic, with the closing quote.
TOPIC = '$topic"'

OPERATIONS = {
    "live": of_cluster(anyone),
    "ready": of_cluster(anyone),
    "starting": of_cluster(anyone),
    "get_jwks": Operation(anyone, scopes=(OWN,)),
    "exchange_token": Operation(anyone, body={"tenant": "$tenant", "subject_token": "$subject_token"}, scopes=(OWN,)),
    "start_sign_in": Operation(anyone, body=SIGN_IN, scopes=(OWN,)),
    "complete_sign_in": Operation(
        anyone, body={**SIGN_IN, "provider": "sso", "code": "c", "code_verifier": "v"}, scopes=(OWN,)
    ),
    "who_am_i": of_cluster(authenticated),
    "get_info": of_cluster(authenticated),
    # The cluster
    "follow_events": of_cluster(cluster_viewer),
    "get_cluster": of_cluster(cluster_viewer),
    "get_health": of_cluster(cluster_viewer),
    "get_traffic": of_cluster(cluster_viewer),
    "list_connections": of_cluster(cluster_viewer),
    "close_connection": of_cluster(cluster_manager, path={"connection": "2-0-1"}, statuses=(404,)),
    "get_activity": of_cluster(authenticated),
    "get_activity_history": of_cluster(cluster_viewer),
    "list_nodes": of_cluster(cluster_viewer),
    "list_moves": of_cluster(cluster_viewer),
    "list_settings": of_cluster(cluster_viewer),
    "list_changes": of_cluster(cluster_viewer, query={"since": "$cursor"}),
    "get_snapshot": of_cluster(cluster_viewer),
    "list_redis_errors": of_cluster(cluster_viewer),
    "list_assignments": of_cluster(cluster_viewer),
    "change_settings": of_cluster(cluster_manager, body={"set": {"scrub.every": "8d"}}),
    "cancel_moves": of_cluster(cluster_manager, body={}),
    "start_move": of_cluster(
        cluster_manager, body={"topic": "missing", "partition": 0, "from_node": 1, "to_node": 2}, statuses=(404,)
    ),
    # These two pass the access check, and are refused because there is no object store.
    "list_backup_points": of_cluster(cluster_manager, statuses=(400,)),
    "create_backup_point": of_cluster(cluster_manager, body={}, statuses=(400,)),
    "get_node": of_node(cluster_viewer),
    "drain_node": of_node(node_manager),
    "resume_node": of_node(node_manager),
    # These two pass the access check, and are refused because the cluster needs the node and because it is running.
    "remove_node": of_node(node_manager, statuses=(400,)),
    "replace_node": of_node(cluster_manager, statuses=(400,)),
    "list_certificate_rules": of_cluster(cluster_viewer, needs="rule", shows="cn:$name"),
    "put_certificate_rule": Operation(
        cluster_manager, "rule", RULE, {"kind": "api_key", "principal": "acme/admin"}, scopes=(CLUSTER,)
    ),
    "delete_certificate_rule": of_cluster(cluster_manager, needs="rule", path=RULE),
    # Tenants
    "list_tenants": in_tenant(tenant_visible, "tenant", shows='"$tenant"'),
    "get_tenant": of_tenant(tenant_visible, hides=True),
    "list_namespaces": of_tenant(tenant_visible, hides=True),
    "create_tenant": of_cluster(cluster_manager, needs="spare_tenant", body={"name": "$name"}, creates=True),
    "change_tenant": of_tenant(cluster_manager, body={"description": "changed"}),
    # It has topics, so even a cluster manager is refused, but only after the access check.
    "delete_tenant": of_tenant(cluster_manager, statuses=(400,)),
    "create_namespace": in_tenant(tenant_manager, "namespace", body={"name": "$name"}, creates=True),
    "delete_namespace": in_tenant(tenant_manager, "namespace", path={"namespace": "$name"}),
    "list_quotas": of_tenant(tenant_viewer),
    "change_quotas": of_tenant(cluster_manager, body={"limits": {"partitions": None}}),
    "list_identity_providers": of_tenant(tenant_viewer),
    "put_identity_provider": in_tenant(tenant_manager, "provider", path={"provider": "$name"}, body=PROVIDER),
    "delete_identity_provider": in_tenant(tenant_manager, "provider", path={"provider": "$name"}),
    "list_signing_keys": of_tenant(tenant_viewer),
    "rotate_signing_key": of_tenant(tenant_manager, body={}),
    # Principals
    "list_users": Operation(tenant_viewer, "user", shows='"$principal"'),
    "list_api_keys": Operation(tenant_viewer, "api_key", shows='"$principal"'),
    "list_roles": Operation(tenant_viewer, "role", shows='"$principal"'),
    "list_policies": Operation(tenant_viewer, "role", shows='"$principal"'),
    "create_user": of_principal("user", body={"name": "$principal", "password": PASSWORD}, creates=True),
    "create_api_key": of_principal("api_key", body={"name": "$principal"}, creates=True),
    "create_role": of_principal("role", body={"name": "$principal"}, creates=True),
    "change_user": of_principal("user", body=GRANT),
    "change_api_key": of_principal("api_key", body=GRANT),
    "change_role": of_principal("role", body=GRANT),
    "set_password": of_principal("user", body={"password": PASSWORD}),
    "list_user_quotas": replace(of_principal("user"), allows=tenant_viewer),
    "list_api_key_quotas": replace(of_principal("api_key"), allows=tenant_viewer),
    "change_user_quotas": replace(of_principal("user", body={"limits": {}}), allows=cluster_manager),
    "change_api_key_quotas": replace(of_principal("api_key", body={"limits": {}}), allows=cluster_manager),
    "delete_user": of_principal("user"),
    "delete_api_key": of_principal("api_key"),
    "delete_role": of_principal("role"),
    # Topics
    "list_all_topics": of_topic(any_grant, shows=TOPIC),
    "list_topics": of_topic(any_grant, shows=TOPIC),
    "get_topic": of_topic(any_grant),
    "list_partitions": of_topic(any_grant),
    "create_topic": of_topic(topic_manager, "spare_topic", body={"name": "$name"}, creates=True),
    "delete_topic": of_topic(topic_manager, "spare_topic"),
    "add_partitions": of_topic(topic_manager, "spare_topic", body={"partitions": 2}),
    "change_topic": of_topic(topic_manager, body={"set": {"max_attempts": "9"}}),
    "set_replication_factor": of_topic(topic_manager, body={"replication_factor": 1}),
    "purge_partition": of_topic(topic_manager, "stream", body={}),
    # Records
    "publish": of_topic(publisher, body={"records": [{"value": "job"}]}),
    "search_records": of_topic(subscriber, query=KEY),
    "fetch": of_topic(subscriber),
    "list_cursors": of_topic(subscriber, "stream"),
    "commit_cursor": of_topic(subscriber, "stream", body={"offset": 0}),
    "delete_cursor": of_topic(subscriber, "stream"),
    # Work groups
    "list_work_groups": of_topic(any_grant),
    "get_work_group": of_topic(any_grant, "work_group"),
    "list_consumers": of_topic(any_grant, "work_group"),
    "create_work_group": of_topic(subscriber_or_manager, body={"name": "created"}),
    "change_work_group": of_topic(topic_manager, "work_group", body={"paused": False}),
    "purge_work_group": of_topic(topic_manager, "work_group"),
    "delete_work_group": of_topic(topic_manager, "work_group"),
    "list_messages": of_topic(subscriber, "work_group"),
    "lease": of_topic(subscriber, "work_group", body={}),
    "extend": of_topic(subscriber, "message", body=RECEIPTS),
    "settle": of_topic(subscriber, "message", body=RECEIPTS),
    "cancel_message": of_topic(subscriber, "work_group", body={"partition": 0, "offset": 0}),
    "list_dead_letters": of_topic(subscriber, "dead_letter"),
    "redrive": of_topic(on_topic("subscribe", "publish"), "dead_letter", body={}),
    # Caches
    "describe_cache": of_topic(any_grant, "cache"),
    "list_cache_keys": of_topic(subscriber, "cache"),
    "follow_cache_changes": of_topic(subscriber, "cache"),
    "get_cache_entry": of_topic(subscriber, "cache", query=KEY),
    # The key holds a string.
    "list_cache_elements": of_topic(subscriber, "cache", query=KEY, statuses=(400,)),
    "get_cache_entries": of_topic(subscriber, "cache", body={"keys": ["k"]}),
    "put_cache_entry": of_topic(publisher, "cache", body={**KEY, "value": "1"}),
    "delete_cache_entry": of_topic(publisher, "cache", query=KEY),
    "touch_cache_entry": of_topic(publisher, "cache", body=KEY),
    "increment_cache_entry": of_topic(on_topic("subscribe", "publish"), "cache", body=KEY),
    # Consumer groups
    "list_consumer_groups": of_group(any_grant, shows=TOPIC),
    "get_consumer_group": of_group(any_grant),
    "reset_consumer_group": of_group(subscriber, body={"to": "earliest", "topics": ["orders"]}),
    "delete_consumer_group": of_group(subscriber),
    "delete_consumer_group_offsets": Operation(subscriber, "consumer_group", {"group": "$name", "topic": "orders"}),
    # AMQP
    "list_amqp_exchanges": of_cluster(authenticated),
    "list_amqp_bindings": of_cluster(authenticated),
    "list_amqp_queues": of_cluster(authenticated),
    "list_amqp_policies": of_cluster(authenticated),
    "get_amqp_queue": of_amqp(any_grant, hides=True),
    "declare_amqp_exchange": of_amqp(topic_manager, body={"name": "$name-new", "kind": "direct"}),
    "declare_amqp_queue": of_amqp(topic_manager, body={"name": "$name-new"}),
    "delete_amqp_exchange": of_amqp(topic_manager),
    "delete_amqp_queue": of_amqp(topic_manager),
    "bind_amqp": of_amqp(subscriber_or_manager, body={**BINDING, "routing_key": "new"}),
    "unbind_amqp": of_amqp(subscriber_or_manager, body=BINDING),
    "put_amqp_policy": of_amqp(policy_maker, body={**POLICY, "priority": 1}),
    "delete_amqp_policy": of_amqp(policy_maker),
    "publish_to_exchange": of_amqp(publisher, body={"exchange": "$name"}),
    "preview_amqp_route": of_amqp(any_grant, body={"exchange": "$name"}),
    # Kafka transactions. A consumer group makes their coordinators exist.
    "list_transactions": of_cluster(authenticated),
    "abort_transaction": of_group(transaction_operator, body={"id": "unknown"}, statuses=(404,)),
}
