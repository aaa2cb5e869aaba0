"""A Celery application on Lockgate."""

import runpy
import sys
import time
from types import SimpleNamespace

import lockgate
import lockgate.celery
import pytest
from celery import Celery
from kombu import Connection, Exchange, Queue

from processes import PROGRAMS, ROOT
from support import brokers
from support.waiting import PATIENCE, concurrently, unique, until

WORKER = [sys.executable, PROGRAMS / "shop.py", "worker", "--concurrency=2", "--loglevel=info", "--task-events"]
scenarios = SimpleNamespace(**runpy.run_path(ROOT / "tests/reference/celery_scenarios.py"))


@pytest.fixture
def namespace():
    return unique("site")


@pytest.fixture
def site(single, namespace, tmp_path):
    with scenarios.Site(tmp_path, f"lockgate://{single.address}/{namespace}") as site:
        yield site


def application(cluster, queue, /, **options):
    return Celery(broker=f"lockgate://{cluster.address}", task_default_queue=queue, broker_transport_options=options)


@pytest.mark.parametrize("declared", [{"max_priority": 9}, {"queue_arguments": {"x-max-priority": 9}}])
def test_tasks_with_a_higher_priority_start_first(single, start, declared):
    queue = unique("celery")
    with application(single, queue) as app:
        app.conf.task_queues = [Queue(queue, **declared)]
        for number, priority in enumerate([None, 1, 9]):
            app.send_task("order", [number], priority=priority)
    worker = start(single, *WORKER, "--pool=solo", f"--queues={queue}")
    assert worker.expect("done", 3) == ["2", "1", "0"]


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


def test_a_network_cut_repeats_no_prefetched_task(site):
    assert scenarios.network_cut(site, "prefork", is_free_during_cut=True) == ["0", "1", "2", "3"]


def test_only_tasks_with_lost_leases_are_skipped(site, client, namespace):
    client.create_topic(queue := f"{namespace}/celery", kind="queue", settings={"lease_ms": 3000})
    for name in ("running", "lost", "kept"):
        site.send("note", [name, "go"])
    worker = site.start_worker("--pool=threads", task_acks_late=True)
    site.expect_log("] received", count=3)
    assert client.cancel_message(queue, 0, 1)
    # A worker learns of a cancellation when it renews its leases, which it has done once a later lease has expired.
    client.create_topic(clock := f"{namespace}/clock", kind="queue", settings={"lease_ms": 3000})
    client.publish(clock, "")
    with client.worker(clock, extend_for=0.001) as holder:
        assert holder.receive(PATIENCE).wait_lost(PATIENCE)
    site.touch("go")
    assert site.drain(worker) == ["kept", "running"]


def test_retries_pass_through_exchanges(site):
    assert scenarios.routed_retries(site) == [f"{number} + 0 after 1 retries" for number in range(4)]


def test_connections_share_topic_bindings(site, caplog):
    everywhere = ["a.#", "#.b", "a.*.b", "a.#.b"]
    assert scenarios.topic_routing(site) == {
        "": [],
        "a": ["a.#", "*"],
        "ab": ["*"],
        "a.b": ["a.#", "#.b", "a.#.b"],
        "a.x.b": everywhere,
        "a..b": everywhere,
        "x.y": [],
    }
    assert "no binding for routing key 'x.y'" in caplog.text


def test_concurrent_bindings_are_all_kept(site, client, namespace):
    def bind(name):
        with Connection(site.url) as connection:
            Queue(name, Exchange("work"), "key")(connection).declare()

    concurrently(bind, "abcdef")
    client.delete_topic(f"{namespace}/f")
    site.send("note", exchange="work", routing_key="key")
    assert [client.queue_stats(f"{namespace}/{name}").ready for name in "abcde"] == [1] * 5


def test_task_queues_route_without_access_to_shared_bindings(tmp_path, caplog):
    with brokers.single(tmp_path) as cluster:
        for name in ("celery", "mail"):
            cluster.cli("queue", "create", name)
        grants = "--grant=publish:topic:celery", "--grant=publish:topic:mail"
        cluster.cli("user", "create", "shop", *grants, stdin="correct-horse")
        with Celery(broker=f"lockgate://shop:correct-horse@{cluster.address}") as app:
            work = Exchange("work", "topic")
            app.conf.task_queues = [Queue("celery", work, "other.#"), Queue("mail", work, "mail.#")]
            app.send_task("note", exchange="work", routing_key="mail.welcome")
        with lockgate.Client(cluster.address, api_key=cluster.nodes[1].key) as client:
            assert client.queue_stats("mail").ready == 1
    assert caplog.text.count("bindings are not shared") == 1


def test_crashes_and_timeouts_count_as_attempts_but_rejections_do_not(site, client, namespace, create):
    settings = {"dead_letter": (failed := create("stream")), "max_attempts": 2, "retry_backoff_ms": 100}
    client.create_topic(queue := f"{namespace}/celery", kind="queue", settings=settings)
    site.send("fail", ["reject", 3])
    site.send("fail", ["crash", 2])
    site.send("fail", ["hang", 2], time_limit=1)
    site.start_worker("--concurrency=2", worker_lost_wait=0.1)
    until(lambda: (stats := client.queue_stats(queue)).acked + stats.dead_lettered == 3, site.log)
    assert site.results() == ["crash"] * 2 + ["hang"] * 2 + ["reject"] * 4 + ["survived reject"]
    with client.read(failed, start="earliest", stop_at_end=True) as letters:
        assert any(b"SIGKILL" in letter.headers["lockgate-dead-error"] for letter in letters)


def test_any_text_names_a_queue(site):
    assert scenarios.queue_names(site) == ([1] * len(scenarios.NAMES), sorted(scenarios.NAMES))


def test_topic_names_are_stable(site, client, namespace):
    # Version 0.3.0 accepts all but the last.
    topics = {name: name for name in ("mail.high", "A_b-3", "__mine", "eu/mail", "n" * 249)}
    topics["mail:high"] = "mail_high-299f1d1628b2e43f"
    for name, topic in topics.items():
        site.send("note", queue=name)
        assert client.queue_stats(f"{namespace}/{topic}").ready == 1
    # Default routing stores no bindings.
    assert sum(f"{namespace}/" in topic.name for topic in client.list_topics()) == len(topics)


def test_large_text_is_not_inflated(site, client, namespace):
    with Connection(site.url) as connection, connection.SimpleQueue("large") as queue:
        queue.put(texts := ["é", "x" * 600_000])
        with client.worker(f"{namespace}/large") as worker:
            assert len(worker.receive(PATIENCE).value) < 601_000
        assert queue.get(timeout=PATIENCE).payload == texts


def test_a_chain_passes_a_16_mb_result(site):
    assert scenarios.large_result(site, 16_000_000) == ["16000000"]
