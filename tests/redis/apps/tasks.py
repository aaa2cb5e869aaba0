"""The Celery application of applications.py. Redis is both its broker and its result backend."""

import os

from celery import Celery


def create_app(url):
    app = Celery("tasks", broker=url, backend=url, set_as_current=False)

    @app.task(name="divide", shared=False)
    def divide(dividend, divisor):
        return dividend // divisor

    @app.task(name="total", shared=False)
    def total(numbers):
        return sum(numbers)

    return app


if __name__ == "__main__":
    create_app(os.environ["REDIS_URL"]).worker_main(["worker", "--concurrency=2", "--loglevel=INFO"])
