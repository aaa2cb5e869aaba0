"""The Celery application of celery_tour.py."""

import os
import time

from celery import Celery
from kombu import Queue

app = Celery("celery_tasks", broker=os.environ["BROKER_URL"], backend="rpc://")
app.conf.task_queues = [Queue("celery"), Queue("urgent", routing_key="urgent", max_priority=9)]


@app.task
def add(left, right):
    return left + right


@app.task
def clock():
    return time.time()


@app.task(bind=True)
def succeed_on_retry(task):
    if not task.request.retries:
        raise task.retry(countdown=0.1)
    return task.request.retries


@app.task
def fail():
    raise ValueError("intended")
