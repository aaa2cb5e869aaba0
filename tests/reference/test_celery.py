"""A Celery application behaves the same on Lockgate's transport and on RabbitMQ."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys

from celery import Celery
from reference.compare import assert_same
from reference.rabbitmq import RabbitMQ

import tasks
from support.waiting import PATIENCE, until


@contextlib.contextmanager
def start_worker(directory, url):
    shutil.copy(tasks.__file__, directory)
    command = [sys.executable, "-m", "celery", "--app=tasks", f"--broker={url}", "worker"]
    with (directory / "log").open("w") as log:
        worker = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log, process_group=0)
    try:
        yield worker
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait(PATIENCE)


def test_a_backlog_a_retry_and_a_chain(lockgate, tmp_path_factory):
    def scenario(url):
        directory = tmp_path_factory.mktemp("worker")
        (results := directory / "results").touch()
        with Celery(broker=url) as app:
            app.send_task("add", [1, 2])
            with start_worker(directory, url) as worker:
                (app.signature("add", [3, 4], {"failures": 2}) | app.signature("add", [5])).delay()
                until(lambda: results.read_text().count("\n") >= 3, (directory / "log").read_text)
                worker.terminate()
                yield "exit status", worker.wait(PATIENCE)
            yield "results", sorted(results.read_text().splitlines())
            yield "left in the queue", app.control.purge()

    with RabbitMQ(tmp_path_factory.mktemp("rabbitmq")) as rabbitmq:
        assert_same(scenario, f"lockgate://{lockgate.address}", rabbitmq.url)
