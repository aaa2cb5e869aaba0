"""Hosts a worker as a web server's lifespan does. Arguments: how it stops the worker on SIGTERM, and the queue."""

import asyncio
import os
import signal
import sys
import threading
import time

import lockgate

scenario, queue = sys.argv[1:]


def handle(_):
    print("started", flush=True)
    while not os.path.exists("go"):
        time.sleep(0.02)


async def serve():
    """The test sends a line once the worker has seen the signal."""
    await asyncio.to_thread(input)


async def main():
    async with lockgate.AsyncClient() as client:
        task = asyncio.create_task(client.work(queue, lambda message: asyncio.to_thread(handle, message), prefetch=2))
        await serve()
        for _ in range(3 if scenario == "cancel_repeatedly" else 1):
            task.cancel()
            await asyncio.sleep(0)
        print("stopping", flush=True)
        if scenario != "close":
            await asyncio.wait([task])
    assert task.cancelled()


if scenario == "thread":
    with lockgate.Client() as client:
        worker = client.worker(queue, prefetch=2)
        signal.signal(signal.SIGTERM, lambda *_: worker.stop())
        threading.Thread(target=worker.run, args=[handle], daemon=True).start()
        input()
        print("stopping", flush=True)
else:
    signal.signal(signal.SIGTERM, lambda *_: None)
    asyncio.run(main())
