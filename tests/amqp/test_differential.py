"""Generated method sequences get RabbitMQ's replies. One run reports every distinct difference."""

import os
import random

import pytest
from pika.spec import Basic, Queue

from harness.differential import record, replay, report
from harness.management import Api
from harness.peer import Closed, Endpoint
from harness.sequences import Policy, PolicyGenerator

pytestmark = [pytest.mark.full, pytest.mark.xdist_group("rabbitmq")]
SEQUENCES = int(os.environ.get("LOCKGATE_AMQP_SEQUENCES") or 100)
# A method without a response takes a whole timeout, so the run ends after this many.
MAX_TIMEOUTS = 4


def requeues_into_limited_queue(difference):
    *earlier, last = difference.history
    declared = [step.method for step in earlier if isinstance(step.method, Queue.Declare)]
    arguments = [name for one in declared if one.queue.endswith(f"q{last.channel}") for name in one.arguments or {}]
    policies = [step.method for step in earlier if isinstance(step.method, Policy)]
    arguments += next((one.definition for one in reversed(policies) if one.queue.endswith(f"q{last.channel}")), {})
    has_consumed = any(isinstance(step.method, Basic.Consume) and step.channel == last.channel for step in earlier)
    return getattr(last.method, "requeue", False) and has_consumed and any("length" in name for name in arguments)


def commits_after_deletion(difference):
    has_deleted = any(isinstance(step.method, Queue.Delete | Basic.Cancel) for step in difference.history)
    return has_deleted and difference.signature.endswith("is Tx.CommitOk, not Channel.Close")


def starts_rejecting_with_a_lower_limit(difference):
    definition = getattr(difference.history[-1].method, "definition", {})
    has_limit = any("length" in key for key in definition)
    # The dropped head may also reach a consumer as a dead letter.
    is_trim = "queue.ready" in difference.signature or difference.signature.endswith("is absent, not Basic.Deliver")
    return definition.get("overflow", "").startswith("reject") and has_limit and is_trim


def drops_an_expired_message_at_another_time(difference):
    if difference.signature not in ("Basic.Get: response.message_count", "Policy: queue.ready"):
        return False
    queue, ttl, expired = difference.history[-1].method.queue, None, 0
    for method in (step.method for step in difference.history):
        if isinstance(method, Policy) and method.queue == queue:
            ttl = method.definition.get("message-ttl")
        expired += isinstance(method, Basic.Publish) and method.routing_key == queue and ttl == 0
    ours, theirs = difference.values
    return expired > 0 and abs(ours - theirs) <= expired


# The intended differences, which docs/reference/amqp.md must list.
INTENDED = (
    requeues_into_limited_queue,
    commits_after_deletion,
    starts_rejecting_with_a_lower_limit,
    drops_an_expired_message_at_another_time,
)


@pytest.fixture(scope="session")
def first():
    return int(os.environ.get("LOCKGATE_FUZZ_SEED") or random.randrange(1 << 32))


@pytest.fixture(scope="session")
def recordings(rabbitmq, first):
    recorded = {}
    for seed in range(first, first + SEQUENCES):
        try:
            recorded[seed] = record(Endpoint(rabbitmq.address), seed)
        except Closed as closed:
            # RabbitMQ can route to a queue that it is deleting, and then closes the connection.
            if "failed to deliver message: {not_found" not in closed.text:
                raise
        except ConnectionResetError:
            print(f"RabbitMQ reset the connection of seed {seed}")
    assert len(recorded) >= 0.9 * SEQUENCES, f"RabbitMQ completed only {len(recorded)} sequences from seed {first}"
    return recorded


@pytest.fixture(scope="session")
def policy_recordings(managed_rabbitmq, first):
    theirs = Api(managed_rabbitmq.admin, Endpoint(managed_rabbitmq.address)).in_new_vhost()
    return {seed: record(theirs.endpoint, seed, PolicyGenerator, theirs) for seed in range(first, first + SEQUENCES)}


@pytest.fixture
def without_balancing(layout, cluster):
    """Keeps the leaders in place, because a new leader sets `redelivered` on messages that were only waiting."""
    if layout != "proxied":
        yield
        return
    cluster.cli("settings", "set", "placement.balance=off")
    cluster.sync()
    yield
    cluster.cli("settings", "set", "placement.balance=")


def assert_replays(recordings, endpoint, intended, **apis):
    differences = []
    for seed, recording in recordings.items():
        differences += replay(endpoint, seed, *recording, **apis)
        if sum(one.signature.endswith("TimeoutError") for one in differences) >= MAX_TIMEOUTS:
            break
    if unexpected := [one for one in differences if not (one.history and any(it(one) for it in intended))]:
        pytest.fail(report(unexpected), pytrace=False)


@pytest.mark.usefixtures("without_balancing")
def test_generated_sequences_get_the_reference_replies(recordings, endpoint, layout, cluster):
    if layout == "rabbitmq":
        # This checks that the sequences do not depend on timing.
        assert_replays(recordings, endpoint, ())
    else:
        assert_replays(recordings, endpoint, INTENDED, lockgate=Api.of(cluster.nodes[1]))


def test_changing_policies_have_the_reference_effects(policy_recordings, either, request):
    intended = () if request.node.callspec.id == "reference" else INTENDED
    assert_replays(policy_recordings, either.endpoint, intended, api=either)
