"""The example workers, run against a broker."""

import base64
import subprocess
from pathlib import Path

import pytest

from support.api import topic_name, unique, values
from support.broker import background, environment
from support.waiting import PATIENCE, until

EXAMPLES = Path(__file__).parents[2] / "examples"
each_worker = pytest.mark.parametrize("example", ["http-worker.sh", "http_worker.py"])


def invocation(api, example, queue, script, directory, key=None):
    key = key or api.create_key(unique("example"), f"subscribe:topic:{topic_name(queue)}")
    command = [EXAMPLES / example, f"{api.url}{queue}/groups/default", "sh", "-c", script]
    return command, {"cwd": directory, "env": environment(LOCKGATE_API_KEY=key, TMPDIR=directory)}


@each_worker
def test_a_worker_acknowledges_successes_and_retries_failures(api, tmp_path, example):
    failed, binary = api.create_queue(), bytes(range(256))
    queue = api.create_queue(dead_letter=topic_name(failed), max_attempts="2", retry_backoff_ms="1ms")
    script = "cat > value; ! grep -qx bad value && cat value >> handled"
    command, options = invocation(api, example, queue, script, tmp_path)
    with background(command, **options):
        api.publish(queue, 'grüße "$HOME"\n\n', "bad", {"value_base64": base64.b64encode(binary).decode()}, {})
        until(lambda: {"acked": 3, "dead_lettered": 1}.items() <= api.counts(queue).items())
    assert (tmp_path / "handled").read_bytes() == 'grüße "$HOME"\n\n'.encode() + binary
    assert values(api.items(f"{queue}/dead-letters")) == ["bad"]


@each_worker
def test_a_worker_without_permission_exits_with_the_error(api, tmp_path, example):
    command, options = invocation(api, example, api.create_queue(), "true", tmp_path, api.create_key(unique("none")))
    result = subprocess.run(command, **options, capture_output=True, text=True, timeout=PATIENCE)
    assert (result.returncode, "forbidden" in result.stderr) == (1, True)


def test_the_python_worker_extends_the_lease_of_a_slow_job(api, tmp_path):
    queue = api.create_queue(lease_ms="1500ms", max_attempts="1")
    command, options = invocation(api, "http_worker.py", queue, "sleep 2", tmp_path)
    api.publish(queue, "slow")
    with background(command, **options):
        until(lambda: api.items(f"{queue}/groups/default/messages") == [])
    assert {"acked": 1, "dropped": 0}.items() <= api.counts(queue).items()
