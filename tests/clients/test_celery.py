"""A Celery application on Lockgate."""

import sys
import time

import lockgate
import lockgate.celery
import pytest
from celery import Celery
from kombu import Connection

from processes import PROGRAMS
from support.waiting import PATIENCE, unique, until

WORKER = [sys.executable, PROGRAMS / "shop.py", "worker", "--concurrency=2", "--loglevel=info", "--task-events"]


def application(cluster, queue, /, **options):
    return Celery(broker=f"lockgate://{cluster.address}", task_default_queue=queue, broker_transport_options=options)


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_retries_etas_rejections_and_a_warm_shutdown(single, client, create, start, tmp_path, pool):
    queue, failed = unique("celery"), create("stream")
    with application(single, queue, queue={"settings": {"dead_letter": failed}}) as app:
        app.send_task("clock", countdown=3600)
        app.send_task("reject")
        client.publish(queue, "not a task")
        (app.signature("flaky") | app.signature("order", queue=queue)).delay()
        worker = start(single, *WORKER, f"--pool={pool}", f"--queues={queue}")
        assert worker.expect("done") == ["2"]
        due = time.time() + 0.5
        app.send_task("clock", countdown=0.5)
        assert float(*worker.expect("clock")) >= due
        worker.until(lambda: client.queue_stats(queue).dead_lettered == 2)

        app.send_task("order", [3, "go"])
        worker.expect("started 3")
        worker.process.terminate()
        worker.expect("worker: Warm shutdown")
        (tmp_path / "go").touch()
        worker.finish()
        stats = client.queue_stats(queue)
        assert (stats.acked, stats.delayed, stats.ready, stats.leased) == (6, 1, 0, 0), worker
        assert app.control.purge() == 1


def test_no_task_is_lost_with_a_worker_and_a_leader(private, start, tmp_path):
    def queue_with_a_private_leader():
        private.cli("queue", "create", name := unique("celery"))
        return until(lambda: private.partitions(name)[0]["leader"]) != 1 and name

    queue = until(queue_with_a_private_leader)
    with application(private, queue) as app, lockgate.Client(private.address) as client:
        first, second = (start(private, *WORKER, f"--queues={queue}") for _ in range(2))
        for number in range(100):
            app.send_task("order", [number, "go"])
        first.expect("started", 2)
        second.expect("started", 2)
        first.kill()
        leader = private.nodes[until(lambda: private.partitions(queue)[0]["leader"])]
        leader.kill()
        (tmp_path / "go").touch()
        if leader is private.nodes[1]:
            leader.start()
        for number in range(100, 200):
            app.send_task("order", [number])
        second.until(lambda: client.queue_stats(queue).acked == 200)
        assert set(map(int, second.lines("done"))) == set(range(200))


def test_a_worker_recreates_a_deleted_queue(single, client, start):
    with application(single, queue := unique("celery")) as app:
        worker = start(single, *WORKER, f"--queues={queue}")
        app.send_task("order", [1])
        worker.expect("done 1")
        client.delete_topic(queue)
        app.send_task("order", [2])
        worker.expect("done 2")


def test_the_prefetch_count_can_grow(single, client):
    with Connection(f"lockgate://{single.address}") as connection, connection.SimpleQueue(name := unique("q")) as queue:
        queue.consumer.qos(prefetch_count=1)
        for number in range(3):
            queue.put(number)
        queue.get(timeout=PATIENCE)
        with pytest.raises(queue.Empty):
            queue.get(timeout=0.05)
        queue.consumer.qos(prefetch_count=2)
        queue.get(timeout=PATIENCE).ack(multiple=True)
    assert client.queue_stats(name).acked == 2


def test_unsupported_features_fail_clearly(single):
    with application(single, unique("celery")) as app:
        app.conf.result_backend = "rpc://"
        for attempt in (app.control.ping, lambda: app.control.revoke("id"), lambda: app.send_task("clock")):
            with pytest.raises(NotImplementedError, match="need another broker"):
                attempt()
