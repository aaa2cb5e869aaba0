"""Celery scenarios for any broker. test_celery.py compares them with RabbitMQ; tests/clients runs the short ones."""

import contextlib
import json
import os
import runpy
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import lockgate.celery  # noqa: F401
from celery import Celery
from kombu import Connection, Exchange, Queue

from support.waiting import PATIENCE, unique, until

HERE = Path(__file__).parent
Proxy = runpy.run_path(HERE.parent / "postgres/harness/proxy.py")["Proxy"]
# Celery's message on RabbitMQ, and the transport's.
DISCONNECTED = "Connection to broker lost", "suspending prefetched tasks"
NAMES = ["a:b", "a@b", "a_b", "{celery}", "two words", "größe", "..", "a//b", "a/b/c/d", "__groups", "__a/b", "n" * 255]


class Site(contextlib.ExitStack):
    """A producer, and the workers of tasks.py. The producer does not know their configuration."""

    def __init__(self, directory, url):
        super().__init__()
        self.directory, self.url = directory, url
        self.app = self.enter_context(Celery(broker=url))
        self.send = self.app.send_task
        shutil.copy(HERE / "tasks.py", directory)
        self.touch("results")

    def start_worker(self, *options, url=None, **settings):
        command = [sys.executable, "-m", "celery", "--app=tasks", f"--broker={url or self.url}", "worker"]
        command += ["--concurrency=1", "--loglevel=info", f"--hostname={unique('worker')}", *options]
        env = os.environ | {"TASKS_SETTINGS": json.dumps(settings)}
        with (self.directory / "log").open("a") as log:
            worker = subprocess.Popen(command, cwd=self.directory, env=env, stdout=log, stderr=log, process_group=0)
        self.callback(kill, worker)
        return worker

    def start_proxy(self):
        """Returns a proxy of the broker, and its URL."""
        url = urlsplit(self.url)
        proxy = self.enter_context(Proxy(url.port))
        proxy.target = url.hostname, url.port
        return proxy, self.url.replace(f"{url.hostname}:{url.port}", f"127.0.0.1:{proxy.port}")

    def touch(self, name):
        (self.directory / name).touch()

    def log(self):
        return (self.directory / "log").read_text()

    def expect_log(self, *alternatives, count=1):
        until(lambda: sum(map(self.log().count, alternatives)) >= count, self.log)

    def results(self, count=0):
        """Waits for at least this many."""
        file = self.directory / "results"
        until(lambda: file.read_text().count("\n") >= count, self.log)
        return sorted(file.read_text().splitlines())

    def drain(self, worker):
        """Lets the only worker run everything in the queue, and stops it."""
        self.send("note", ["last"])
        until(lambda: "last" in self.results(), self.log)
        stop(worker)
        return [line for line in self.results() if line != "last"]


def kill(worker):
    if worker.returncode is None:
        os.killpg(worker.pid, signal.SIGKILL)
    worker.wait(PATIENCE)


def stop(worker):
    worker.terminate()
    assert worker.wait(PATIENCE) == 0


def network_cut(site, pool, *, is_free_during_cut):
    """A worker runs one task and has prefetched three. While it is cut off, another worker gets those."""
    proxy, url = site.start_proxy()
    # With a prefetch of 3, the last task arrives only after the broker has the first one's acknowledgement.
    worker = site.start_worker(f"--pool={pool}", "--prefetch-multiplier=3", url=url)
    site.send("note", [0, "go"])
    for number in (1, 2, 3):
        site.send("note", [number])
    site.expect_log("] received", count=4)
    proxy.cut()
    other = site.start_worker()
    if is_free_during_cut:
        site.expect_log(*DISCONNECTED)
        site.touch("go")
    site.expect_log("] received", count=7)
    site.results(4)
    stop(other)
    proxy.restore()
    if not is_free_during_cut:
        site.expect_log("Connected to", "available again", count=3)
        site.touch("go")
    return site.drain(worker)


def cancellation_on_connection_loss(site):
    proxy, url = site.start_proxy()
    worker = site.start_worker(url=url, task_acks_late=True, worker_cancel_long_running_tasks_on_connection_loss=True)
    site.send("note", ["started", "go"])
    site.results(1)
    proxy.cut()
    with site.app.connection() as connection:
        until(lambda: connection.default_channel.queue_declare("celery", passive=True).message_count)
    proxy.restore()
    # The only process is free for the redelivery only if the first run was cancelled.
    site.results(2)
    site.touch("go")
    return site.drain(worker)


def worker_before_broker(site):
    proxy, url = site.start_proxy()
    proxy.cut()
    worker = site.start_worker(url=url)
    site.expect_log("Cannot connect")
    proxy.restore()
    site.send("note", ["ran"])
    return site.drain(worker)


def routed_retries(site):
    worker = site.start_worker(custom_routing=True)
    site.expect_log(" ready.")
    routes = [("work", "mail.welcome"), ("work", "mail"), ("media", "encode"), ("celery", "celery")]
    for number, (exchange, key) in enumerate(routes):
        site.send("add", [number, 0, 1], exchange=exchange, routing_key=key)
    site.results(len(routes))
    return site.drain(worker)


def topic_routing(site):
    """Returns the queues that each routing key reaches. Each queue is named after its binding."""
    exchange, reached = Exchange(unique("topics"), "topic"), {}
    with (
        Connection(site.url) as owner,
        Connection(site.url, transport_options={"confirm_publish": True}) as publisher,
    ):
        queues = [Queue(key, exchange, key)(owner) for key in ("a.#", "*", "#.b", "a.*.b", "a.#.b", "#", "#.#")]
        for queue in queues:
            queue.declare()
        deleted, unbound = queues[-2:]
        unbound.unbind_from(exchange, unbound.routing_key)
        deleted.delete()
        deleted.queue_declare()
        for key in ("", "a", "ab", "a.b", "a.x.b", "a..b", "x.y"):
            publisher.Producer().publish("", exchange=exchange.name, routing_key=key)
            reached[key] = [queue.name for queue in queues if queue.purge()]
    return reached


def queue_names(site):
    """Returns the number of tasks in each queue, and the results."""
    for name in NAMES:
        site.send("note", [name], queue=name)
    with site.app.connection() as connection:
        declare = connection.default_channel.queue_declare
        sizes = [until(lambda name=name: declare(name, passive=True).message_count) for name in NAMES]
    site.start_worker(f"--queues={','.join(NAMES)}")
    return sizes, site.results(len(NAMES))


def requeued_failures(site):
    worker = site.start_worker(worker_lost_wait=0.1)
    site.send("fail", ["crash", 1])
    site.send("fail", ["hang", 1], time_limit=1)
    # More often than `max_attempts`.
    site.send("fail", ["reject", 25])
    until(lambda: sum("survived" in line for line in site.results()) == 3, site.log)
    return site.drain(worker)


def large_result(site, length):
    worker = site.start_worker()
    (site.app.signature("fill", [length]) | site.app.signature("measure")).delay()
    site.results(1)
    return site.drain(worker)
