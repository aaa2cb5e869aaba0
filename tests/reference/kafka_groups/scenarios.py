"""Each scenario has an old member of one kind, and a new one of another or the same."""

import random
from collections.abc import Callable
from functools import partial

from timeouts import bound

from support.waiting import PATIENCE

from .timeline import Timeline

KINDS = ["consumer", "eager", "cooperative"]
PAIRS = [("consumer", "consumer"), ("eager", "eager"), ("eager", "consumer"), ("consumer", "eager")]
COOPERATIVE_PAIRS = [("cooperative", "consumer"), ("consumer", "cooperative")]
SHORT_TIMEOUT_MS = int(bound(6) * 1000)
CONSUMER_SESSION_SECONDS = 45
Scenario = Callable[[Timeline], None]


def rolling(old: str, new: str, t: Timeline) -> None:
    t.add("a", old)
    t.add("b", old)
    t.remove("a")
    t.add("c", new)
    t.expand()
    t.delete()
    t.remove("b")
    t.remove("c")
    t.delete()
    t.observe("deleted")


def slow(old: str, new: str, t: Timeline) -> None:
    member = t.add("a", old)
    member.omits = "release"
    t.start("b", new)
    t.observe("waiting for the release")
    t.record("commit before the release", member.commit(99))
    member.omits = ""
    t.settle("released")


def stuck(old: str, new: str, t: Timeline) -> None:
    t.add("a", old, rebalance_timeout_ms=SHORT_TIMEOUT_MS).omits = "release"
    t.add("b", new, rebalance_timeout_ms=SHORT_TIMEOUT_MS)


def unsynced(old: str, new: str, t: Timeline) -> None:
    t.add("a", old, rebalance_timeout_ms=SHORT_TIMEOUT_MS)
    t.start("b", new, rebalance_timeout_ms=SHORT_TIMEOUT_MS).omits = "sync"
    t.settle("removed")


def crashed(old: str, new: str, t: Timeline) -> None:
    t.add("a", old, session_timeout_ms=SHORT_TIMEOUT_MS)
    t.add("b", new)
    t.stopped.add("a")
    t.settle("timed out", PATIENCE + CONSUMER_SESSION_SECONDS)


def static(old: str, new: str, t: Timeline) -> None:
    t.add("a", old)
    t.add("b", old, instance="host")
    t.stop("b")
    t.observe("stopped")
    t.add("c", new, instance="host")
    t.stop("c")
    left = t.admin.call("LeaveGroup", group_id=t.group, members=[{"member_id": "", "group_instance_id": "host"}])
    t.record("eviction", left.members[0].error_code)
    t.settle("evicted")


def first_rebalance(t: Timeline) -> None:
    member = t.start("a", "eager")
    member.omits = "sync"
    t.observe("waiting for the assignment", lambda: member.epoch)
    t.delete()
    member.omits = ""
    t.settle("assigned")


def uncommitted(t: Timeline) -> None:
    member = t.start("a", "consumer")
    t.observe("joined", lambda: member.owned)
    t.stop("a")
    t.observe("left")


def generated(seed: str, t: Timeline) -> None:
    choices = random.Random(seed)
    for step in range(12):
        running = list(t.running())
        if choices.randrange(4) < len(running):
            t.remove(choices.choice(running))
        else:
            t.add(f"m{step}", choices.choice(KINDS))


def scenarios(seed: int) -> dict[str, Scenario]:
    found: dict[str, Scenario] = {"first-rebalance": first_rebalance, "uncommitted": uncommitted}
    for scenario, pairs in [
        (crashed, PAIRS[1:]),
        (rolling, PAIRS + COOPERATIVE_PAIRS),
        (slow, PAIRS),
        (stuck, PAIRS),
        (unsynced, [pair for pair in PAIRS if pair[1] == "eager"]),
        (static, PAIRS),
    ]:
        found |= {f"{scenario.__name__}-{old}-{new}": partial(scenario, old, new) for old, new in pairs}
    return found | {f"generated-{number}": partial(generated, f"{seed}/{number}") for number in range(3)}
