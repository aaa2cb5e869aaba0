"""The worker of test_workers.py. Arguments: blocking or asyncio, the queue, and the grace in seconds."""

import asyncio
import ctypes
import os
import signal
import sys
import time

import lockgate

style, queue, grace = sys.argv[1:]
options = {"concurrency": 2, "prefetch": 4, "grace": float(grace)}
# The tests may have been started in the background, where SIGINT is ignored.
signal.signal(signal.SIGINT, signal.default_int_handler)


def begin(message):
    os.write(1, f"started {message.offset}\n".encode())
    action, _, argument = message.text().partition(" ")
    if action == "raise":
        raise ValueError(argument)
    if action == "block":
        # Unlike CDLL, PyDLL keeps the interpreter lock.
        ctypes.PyDLL(None).sleep(int(argument))
    return lambda: action == "await" and not os.path.exists(argument)


def handle(message):
    is_waiting = begin(message)
    while is_waiting():
        time.sleep(0.02)
    if message.text() == "fail":
        message.fail("hopeless")


async def handle_async(message):
    is_waiting = begin(message)
    while is_waiting():
        await asyncio.sleep(0.02)
    if message.text() == "fail":
        await message.fail("hopeless")


async def main():
    async with lockgate.AsyncClient() as client:
        await client.work(queue, handle_async, **options)


try:
    if style == "asyncio":
        asyncio.run(main())
    else:
        with lockgate.Client() as client:
            client.work(queue, handle, **options)
except KeyboardInterrupt:
    pass
