"""The effects that a set of grants allows, restated from docs/reference/permissions.md."""

import re
from fnmatch import fnmatchcase

from .world import EXCHANGE, FRESH, QUEUE, TOPICS

CHANGES = {"create", "delete", "alter", "configure"}
EVERYTHING = {"read", "write", "manage", *CHANGES}
BUNDLES = {"subscribe": {"read"}, "publish": {"write"}, "manage": {"manage", *CHANGES}, "all": EVERYTHING - {"manage"}}


class Rules:
    def __init__(self, grants):
        self.grants = [tuple(grant.split(":", 2)) for grant in grants]

    def actions(self, kind, name):
        return {action for action, own, pattern in self.grants if own == kind and fnmatchcase(name, pattern)}

    def is_denied(self, operation, name):
        """`*` stands for any topic."""
        rules = [(action[5:], pattern) for action, kind, pattern in self.grants if kind == "topic" and "-" in action]
        denied = set().union(
            *(BUNDLES.get(one, {one}) for one, pattern in rules if name == "*" or fnmatchcase(name, pattern))
        )
        return bool(denied & {"view", operation}) or (operation == "manage" and bool(denied & CHANGES))

    def on_topic(self, operation, name):
        granted = set().union(*(BUNDLES.get(action, {action}) for action in self.actions("topic", name)))
        if self.actions("namespace", "default/default") or self.actions("tenant", "default"):
            granted = EVERYTHING
        if self.actions("kafka", "*") & {"create", "all"}:
            granted = granted | {"create"}
        return operation in granted and not self.is_denied(operation, name)

    def permits(self, action, name):
        """RabbitMQ's permissions, which cover only queues and exchanges."""
        patterns = [rest.split("/", 2)[2] for own, kind, rest in self.grants if (own, kind) == (action, "amqp")]
        return TOPICS.get(name, QUEUE) == QUEUE and any(one and re.search(one, name) for one in patterns)

    def either(self, operation, permission, name):
        return self.on_topic(operation, name) or (
            self.permits(permission, name) and not self.is_denied(operation, name)
        )

    def group_is_denied(self, group, *operations):
        return bool(self.actions("group", group) & {f"deny-{one}" for one in ("all", *operations)})

    def on_group(self, operation, group, topic):
        subscribes = any(
            (action, kind) in [("subscribe", "topic"), ("manage", "namespace"), ("manage", "tenant")]
            for action, kind, _ in self.grants
        )
        is_granted = self.actions("group", group) & {operation, "all"} or (subscribes and self.on_topic("read", topic))
        return bool(is_granted) and not self.group_is_denied(group, operation)

    def works(self, topic, group):
        if TOPICS.get(topic, QUEUE) == QUEUE and group == "default":
            return self.either("read", "read", topic) and not self.group_is_denied(group, "read")
        return self.on_topic("read", topic) and self.on_group("read", group, topic)

    def manages(self, topic, group):
        return self.on_topic("manage", topic) and not self.group_is_denied(group, "configure", "delete")

    def sets_policies(self, is_operator, operations=("configure", "read", "write")):
        if any(self.is_denied(operation, "*") for operation in operations):
            return False
        if is_operator:
            return "manage" in self.actions("cluster", "*") | self.actions("tenant", "default")
        has_tag = ("assume", "tag", "policymaker") in self.grants and any(kind == "amqp" for _, kind, _ in self.grants)
        return has_tag or all(self.on_topic(operation, "*") for operation in operations)

    def has_policy(self, name, *more):
        """Whether it can set a policy for this topic."""
        operations = ("configure", "read", "write", *more)
        return TOPICS.get(name) == QUEUE and any(self.sets_policies(one, operations) for one in (False, True))

    def taps(self, exchange):
        is_granted = self.either("read", "read", exchange) or self.on_topic("configure", exchange)
        return is_granted and not self.is_denied("read", exchange)

    def publishes_to_exchange(self):
        return any((action, kind) in [("write", "amqp"), ("publish", "exchange")] for action, kind, _ in self.grants)

    def allow(self, effect):
        match effect:
            case ["read" | "take" | "drop" | "create work group", "private", *_]:
                return False
            case ["read", "jobs.settled"]:
                return self.on_topic("read", "jobs") or self.sets_policies(False)
            case ["read", name] if name in (EXCHANGE, f"{FRESH}.exchange"):
                return self.taps(name.removesuffix(".exchange"))
            case ["read", name]:
                return self.either("read", "read", name) or (name == "jobs" and self.sets_policies(False))
            case ["write", name]:
                is_routed = TOPICS.get(name, QUEUE) == QUEUE and self.publishes_to_exchange()
                is_copier = name != "mirror" or self.on_topic("configure", name)
                return (self.on_topic("write", name) and is_copier) or (is_routed and not self.is_denied("write", name))
            case ["create", name]:
                is_private = name.startswith("amq.gen-") and not self.is_denied("create", name)
                return self.either("create", "configure", name) or (is_private and self.on_topic("read", name))
            case ["delete", name]:
                return self.either("delete", "configure", name) or self.has_policy(name, "delete")
            case ["configure", name]:
                return self.on_topic("configure", name) or self.has_policy(name)
            case ["expand", name]:
                return self.on_topic("alter", name)
            case ["truncate", name]:
                # Settings that expire records need no right to delete them, as in Kafka.
                return self.either("delete", "configure", name) or self.allow(("configure", name))
            case ["take", topic, group]:
                return self.works(topic, group)
            case ["drop", topic, group]:
                return self.works(topic, group) or self.manages(topic, group)
            case ["create work group", topic, group]:
                return self.works(topic, group) or (
                    self.on_topic("manage", topic) and not self.group_is_denied(group, "read")
                )
            case ["change work group" | "delete work group", topic, group]:
                return self.manages(topic, group)
            case ["commit", group]:
                return self.on_group("read", group, "events") and self.on_topic("read", "events")
            case ["delete group", group]:
                return self.on_group("delete", group, "events")
            case ["bind", source, destination] if source == EXCHANGE:
                accepts = self.either("write", "write", destination) or self.on_topic("configure", destination)
                return self.taps(source) and (accepts or self.on_topic("read", destination))
            case ["bind", _, destination]:
                # The login can publish to its own exchange.
                accepts = self.either("write", "write", destination) or self.on_topic("configure", destination)
                return accepts and not self.is_denied("write", destination)
            case [kind, "*"]:
                return self.sets_policies(kind == "operator policy")
        raise AssertionError(f"no rule for {effect}")
