"""Job, session and realtime libraries, each configured with nothing but a URL.

An application gets the URL, a function that causes a fault, and a directory for logs. It works before and after the
fault with the same clients and workers, and yields results that must be the same on every server.
"""

import asyncio
import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import threading
from datetime import timedelta
from pathlib import Path

from support.brokers import ENVIRONMENT
from support.waiting import PATIENCE, until

HERE = Path(__file__).parent
# install.sh fills it.
BUILT = Path(os.environ.get("LOCKGATE_REDIS_APPS", ""))


@contextlib.contextmanager
def running(command, url, log, **pipes):
    with log.open("w") as output:
        streams = {"stdout": output, "stderr": output} | pipes
        environment = ENVIRONMENT | {"REDIS_URL": url}
        with subprocess.Popen(command, env=environment, text=True, start_new_session=True, **streams) as process:
            try:
                yield process
            except Exception as error:
                error.add_note(log.read_text()[-3000:])
                raise
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


def celery(url, fault, directory):
    from celery import chord

    from .tasks import create_app

    with create_app(url) as app, running([sys.executable, HERE / "tasks.py"], url, directory / "celery.log"):
        divide, total = app.tasks["divide"], app.tasks["total"]

        def work():
            yield (divide.s(84, 2) | divide.s(7)).delay().get(PATIENCE)
            yield type(divide.delay(1, 0).get(PATIENCE, propagate=False)).__name__
            yield chord((divide.s(number, 2) for number in range(20)), app=app)(total.s()).get(PATIENCE)
            failing = chord([divide.s(1, 1), divide.s(1, 0)], app=app)(total.s())
            yield type(failing.get(PATIENCE, propagate=False)).__name__
            yield len(until(lambda: app.control.ping(limit=1)))

        yield from work()
        pending = chord([divide.s(6, 2), divide.s(8, 2).set(countdown=2)], app=app)(total.s())
        fault()
        yield pending.get(PATIENCE)
        yield from work()


def sidekiq(url, fault, directory):
    def work(round_):
        command, environment = ["ruby", HERE / "jobs.rb", str(round_)], ENVIRONMENT | {"REDIS_URL": url}
        # Sidekiq first looks for scheduled jobs after up to 15 s.
        result = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=15 + PATIENCE)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout.splitlines()[-1])

    with running(["sidekiq", "--require", HERE / "jobs.rb"], url, directory / "sidekiq.log"):
        yield work(1)
        fault()
        yield work(2)


def socket_io(url, fault, directory):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with running(["node", HERE / "socketio.js", url], url, directory / "socketio.log", **pipes) as process:

        def work(round_):
            print(round_, file=process.stdin, flush=True)
            assert select.select([process.stdout], [], [], PATIENCE)[0], "Socket.IO does not respond"
            return json.loads(process.stdout.readline())

        yield work("before")
        fault()
        yield work("after")


def rq(url, fault, directory):
    from redis import Redis
    from rq import Queue, Retry

    command = [Path(sys.executable).with_name("rq"), "worker", "--with-scheduler", "--url", url]
    with Redis.from_url(url) as connection, running(command, url, directory / "rq.log"):
        queue = Queue(connection=connection)

        def result(job):
            """Waits in XREAD."""
            return until(lambda: job.latest_result(timeout=1))

        assert result(queue.enqueue("operator.neg", 1)).return_value == -1
        jobs = [queue.enqueue_in(timedelta(seconds=1), "operator.neg", 0)]
        jobs += [queue.enqueue("operator.neg", 1, depends_on=jobs[0])]
        jobs += [queue.enqueue("operator.neg", number) for number in range(2, 15)]
        fault()
        jobs += [queue.enqueue("operator.neg", number) for number in range(15, 20)]
        failing = queue.enqueue("operator.floordiv", 1, 0, retry=Retry(max=1))
        assert [-result(job).return_value for job in jobs] == list(range(20))
        yield [len(job.results()) for job in jobs]
        until(lambda: failing.is_failed)
        yield result(failing).exc_string.splitlines()[-1]
        yield queue.count, queue.finished_job_registry.count, queue.failed_job_registry.count


def program(*command):
    """A program that reads REDIS_URL and prints its results as lines of JSON.

    It requests the fault with the result "fault", and gets a line of input afterwards.
    """

    def run(url, fault, directory):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with running(command, url, directory / "program.log", **pipes) as process:
            deadline, results = threading.Timer(2 * PATIENCE, process.kill), []
            deadline.start()
            try:
                for line in process.stdout:
                    results.append(json.loads(line))
                    if results[-1] == "fault":
                        fault()
                        print(file=process.stdin, flush=True)
                assert process.wait() == 0, results
            finally:
                deadline.cancel()
            assert "fault" in results
            return results

    return run


def in_asyncio(application):
    def run(url, fault, _):
        async def collect():
            async with asyncio.timeout(2 * PATIENCE):
                return [result async for result in application(url, lambda: asyncio.to_thread(fault))]

        return asyncio.run(collect())

    return run


async def channel_layers(kind, url, fault):
    sender, receiver = kind(hosts=[url]), kind(hosts=[url])
    channels = [await receiver.new_channel() for _ in range(2)]
    for channel in channels:
        await receiver.group_add("room", channel)

    async def receive(channel):
        while (message := await receiver.receive(channel))["type"] == "probe":
            pass
        return message

    async def reach(waiting):
        """The Pub/Sub layer loses messages until it has subscribed again."""
        while not waiting.done():
            await sender.group_send("room", {"type": "probe"})
            await asyncio.wait([waiting], timeout=0.5)
        return waiting.result()

    for has_fault in (False, True):
        waiting = asyncio.gather(*(receiver.receive(channel) for channel in channels))
        if has_fault:
            await fault()
        yield await reach(waiting)
        for number in range(10):
            await sender.group_send("room", {"type": "chat", "number": number, "data": b"\xff"})
        yield [[await receive(channel) for _ in range(10)] for channel in channels]
    await receiver.group_discard("room", channels[0])
    await sender.group_send("room", {"type": "chat"})
    await sender.send(channels[0], {"type": "direct"})
    yield [await receive(channel) for channel in channels]
    await receiver.flush()
    await sender.flush()


def channels_core(url, fault):
    from channels_redis.core import RedisChannelLayer

    return channel_layers(RedisChannelLayer, url, fault)


def channels_pubsub(url, fault):
    from channels_redis.pubsub import RedisPubSubChannelLayer

    return channel_layers(RedisPubSubChannelLayer, url, fault)


async def cashews(url, fault):
    from cashews import Cache

    cache, versions = Cache(), iter(range(1000))
    cache.setup(url)

    @cache(ttl="1h", key="item:{number}", tags=["items", "shelf:{shelf}"])
    async def item(number, shelf):
        return number, next(versions)

    async def items():
        return [await item(number, number % 2) for number in range(6)]

    yield await items(), await items()
    await cache.delete_tags("shelf:0")
    yield await items()
    await fault()
    yield await items()
    await cache.delete_tags("shelf:1")
    yield await items()
    await cache.delete_tags("items")
    yield await items()
    await cache.close()


APPLICATIONS = {one.__name__: one for one in (celery, sidekiq, socket_io, rq)}
APPLICATIONS |= {one.__name__: in_asyncio(one) for one in (channels_core, channels_pubsub, cashews)}
APPLICATIONS |= {
    "bullmq": program("node", HERE / "bullmq.js"),
    "symfony_messenger": program("php", HERE / "messenger.php"),
    "spring_session": program(
        "java", "-XX:TieredStopAtLevel=1", "-cp", f"{BUILT}/spring-classes:{BUILT}/spring-jars/*", "Sessions"
    ),
    "rueidis": program(BUILT / "rueidis"),
}
