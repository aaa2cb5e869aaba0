"""The Celery application of test_celery.py. Its arguments are those of the `celery` command."""

import os
import sys
import time

from celery import Celery
from celery.exceptions import Reject

app = Celery("shop", broker="lockgate://")
app.conf.update(broker_transport="lockgate.celery:Transport", task_acks_late=True)


def emit(line):
    os.write(1, f"{line}\n".encode())


@app.task(name="order")
def order(number, wait_for="."):
    emit(f"started {number}")
    while not os.path.exists(wait_for):
        time.sleep(0.02)
    emit(f"done {number}")


@app.task(name="flaky", bind=True)
def flaky(task):
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return task.request.retries


@app.task(name="clock")
def clock():
    emit(f"clock {time.time()}")


@app.task(name="reject", bind=True)
def reject(task):
    raise Reject("no", requeue=not task.request.delivery_info["redelivered"])


app.start(sys.argv[1:])
