"""The example worker, run against a broker."""

import base64
import subprocess
from pathlib import Path

from launcher import free_address

from support.api import topic_name, unique, values
from support.broker import Broker, background, environment
from support.waiting import PATIENCE, until

WORKER = Path(__file__).parents[2] / "examples/http-worker.sh"


def invocation(api, queue, script, directory, key=None):
    key = key or api.create_key(unique("example"), f"subscribe:topic:{topic_name(queue)}")
    command = [WORKER, f"{api.url}{queue}/groups/default", "sh", "-c", script]
    return command, {"cwd": directory, "env": environment(LOCKGATE_API_KEY=key, TMPDIR=directory)}


def test_a_worker_acknowledges_successes_and_retries_failures(api, tmp_path):
    failed, binary = api.create_queue(), bytes(range(256))
    queue = api.create_queue(dead_letter=topic_name(failed), max_attempts="2", retry_backoff_ms="1ms")
    script = "cat > value; ! grep -qx bad value && cat value >> handled"
    command, options = invocation(api, queue, script, tmp_path)
    with background(command, **options):
        api.publish(queue, 'grüße "$HOME"\n\n', "bad", {"value_base64": base64.b64encode(binary).decode()}, {})
        until(lambda: {"acked": 3, "dead_lettered": 1}.items() <= api.counts(queue).items())
    assert (tmp_path / "handled").read_bytes() == 'grüße "$HOME"\n\n'.encode() + binary
    letters = api.items(f"{queue}/dead-letters")
    assert values(letters) == ["bad"]
    assert {"name": "lockgate-dead-error", "value": "exit status 1"} in letters[0]["headers"]


class FixedPortBroker(Broker):
    def __init__(self, directory):
        super().__init__(directory)
        self.admin_address = free_address()

    def server_command(self):
        return [*super().server_command()[:-1], self.admin_address]


def test_a_worker_of_an_exclusive_group_survives_a_broker_crash(tmp_path):
    with FixedPortBroker(tmp_path / "broker") as broker:
        queue = broker.admin.create_queue(exclusive="true")
        command, options = invocation(broker.admin, queue, "echo $LOCKGATE_FENCING >> seen", tmp_path)
        with background(command, **options):
            broker.admin.publish(queue, "before")
            until(lambda: {"acked": 1, "members": 1}.items() <= broker.admin.counts(queue).items())
            broker.kill()
            broker.start()
            broker.admin.publish(queue, "after")
            until(lambda: broker.admin.counts(queue)["acked"] == 2)
    before, after = map(int, (tmp_path / "seen").read_text().split())
    assert before < after


def test_a_worker_without_permission_exits_with_the_error(api, tmp_path):
    command, options = invocation(api, api.create_queue(), "true", tmp_path, api.create_key(unique("none")))
    result = subprocess.run(command, **options, capture_output=True, text=True, timeout=PATIENCE)
    assert (result.returncode, "forbidden" in result.stderr) == (1, True)
