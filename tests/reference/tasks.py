"""The Celery application of celery_scenarios.py. Tasks append their results to a file in the working directory."""

import json
import os
import signal
import time

import lockgate.celery  # noqa: F401
from celery import Celery
from celery.exceptions import Reject
from kombu import Exchange, Queue

app = Celery("tasks")
app.conf.update(json.loads(os.environ.get("TASKS_SETTINGS", "{}")))
if app.conf.get("custom_routing"):
    app.conf.task_queues = [
        Queue("celery"),
        Queue("mail", Exchange("work", "topic"), "mail.#"),
        Queue("video", Exchange("media"), "encode"),
    ]


def record(line):
    with open("results", "a") as file:
        file.write(f"{line}\n")


@app.task(name="add", bind=True)
def add(task, left, right, failures=0):
    if task.request.retries < failures:
        raise task.retry(countdown=0.1)
    record(f"{left} + {right} after {task.request.retries} retries")
    return left + right


@app.task(name="note")
def note(line, wait_for="."):
    record(line)
    while not os.path.exists(wait_for):
        time.sleep(0.02)


@app.task(name="fill")
def fill(length):
    return "x" * length


@app.task(name="measure")
def measure(text):
    record(len(text))


@app.task(name="fail", acks_late=True, reject_on_worker_lost=True, acks_on_timeout=False)
def fail(how, times):
    """Has Celery requeue the task this many times."""
    record(how)
    with open("results") as file:
        if file.read().splitlines().count(how) > times:
            return record(f"survived {how}")
    if how == "reject":
        raise Reject(requeue=True)
    if how == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    signal.pause()
