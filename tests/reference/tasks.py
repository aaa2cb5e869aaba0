"""The Celery application of test_celery.py. Tasks append their results to a file in the working directory."""

import lockgate.celery  # noqa: F401
from celery import Celery

app = Celery("tasks")


@app.task(name="add", bind=True)
def add(task, left, right, failures=0):
    if task.request.retries < failures:
        raise task.retry(countdown=0.1)
    with open("results", "a") as file:
        file.write(f"{left} + {right} after {task.request.retries} retries\n")
    return left + right
