"""Runs a Celery worker and Flower, and checks tasks and remote control.

Arguments: the URL, the worker's name, Flower's address, and for Lockgate the URL of its management API.
"""

import contextlib
import importlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

from celery.exceptions import TaskRevokedError
from timeouts import bound, pause

TIMEOUT = bound(40)
url, name, flower_address, *management_api = sys.argv[1:]
os.environ |= {"BROKER_URL": url, "FLOWER_UNAUTHENTICATED_API": "true"}
tasks = importlib.import_module("celery_tasks")
worker = f"{name}@localhost"
control, inspect = tasks.app.control, tasks.app.control.inspect([worker])


def until(condition):
    start = time.monotonic()
    while not (value := condition()):
        assert time.monotonic() - start < TIMEOUT, f"the condition did not hold within {TIMEOUT} s"
        pause(start)
    return value


@contextlib.contextmanager
def celery(*arguments):
    command = [sys.executable, "-m", "celery", "--app", "celery_tasks", *arguments]
    process = subprocess.Popen(command, cwd=Path(__file__).parent)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(TIMEOUT)


def flower(path):
    """Returns an empty response while Flower is starting or does not know the object."""
    with contextlib.suppress(OSError), urlopen(f"http://{flower_address}/api/{path}", timeout=TIMEOUT) as response:
        return json.load(response)
    return {}


def queue_lengths():
    return {queue["name"]: queue["messages"] for queue in flower("queues/length").get("active_queues", [])}


def check_tasks():
    assert [result.get(TIMEOUT) for result in [tasks.add.delay(n, n) for n in range(20)]] == list(range(0, 40, 2))
    assert (tasks.add.s(1, 2) | tasks.add.s(3)).delay().get(TIMEOUT) == 6
    assert tasks.succeed_on_retry.delay().get(TIMEOUT) == 1
    assert isinstance(tasks.fail.delay().get(TIMEOUT, propagate=False), ValueError)
    start = time.time()
    assert tasks.clock.apply_async(countdown=1).get(TIMEOUT) >= start + 1


def check_scheduled_tasks():
    # Eight exceed the prefetch count of four. RabbitMQ 4 then stalls the worker, because it does not apply a
    # higher count to a running consumer.
    scheduled = [tasks.clock.apply_async(countdown=3600) for _ in range(8 if management_api else 2)]
    assert tasks.add.delay(1, 1).get(TIMEOUT) == 2
    until(lambda: len((inspect.scheduled() or {}).get(worker, [])) == len(scheduled))


def check_remote_control():
    assert "celery_tasks.add" in until(inspect.registered)[worker]
    assert {queue["name"] for queue in until(inspect.active_queues)[worker]} == {"celery", "urgent"}
    control.revoke("revoked-task")
    until(lambda: "revoked-task" in (inspect.revoked() or {}).get(worker, []))
    revoked = tasks.clock.apply_async(task_id="revoked-task")
    assert isinstance(revoked.get(TIMEOUT, propagate=False), TaskRevokedError)


def check_flower():
    until(lambda: worker in flower("workers?refresh=1"))
    # Flower's first broadcast turns on the worker's events, and its own queue receives them.
    until(lambda: tasks.add.delay(2, 3).get(TIMEOUT) and flower("tasks?state=SUCCESS&taskname=celery_tasks.add"))
    if management_api:
        # Flower reports the queues that it saw the worker consume.
        until(lambda: "urgent" in queue_lengths())
        until(lambda: control.cancel_consumer("urgent", reply=True, destination=[worker]))
        for _ in range(3):
            tasks.clock.apply_async(queue="urgent")
        until(lambda: queue_lengths().get("urgent") == 3)


backlog = {priority: tasks.clock.apply_async(queue="urgent", priority=priority) for priority in (1, 9, 5)}
host, port = flower_address.split(":")
flower_options = [f"--address={host}", f"--port={port}", *(f"--broker-api={api}" for api in management_api)]
with celery("worker", "--hostname", worker, "--concurrency", "1") as process, celery("flower", *flower_options):
    started = {priority: result.get(TIMEOUT) for priority, result in backlog.items()}
    assert sorted(started, key=started.get) == [9, 5, 1]
    check_tasks()
    check_scheduled_tasks()
    check_remote_control()
    check_flower()
    control.shutdown(destination=[worker])
    assert process.wait(TIMEOUT) == 0
