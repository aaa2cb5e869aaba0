"""Sends 50 records that linger in the buffer, and ends without a flush. Arguments: the scenario and a stream."""

import asyncio
import atexit
import gc
import multiprocessing
import os
import sys
import threading
import time

scenario, topic = sys.argv[1:]
if scenario == "exit_handler":
    # Registered before the package's handler, so it runs after it.
    atexit.register(lambda: send(client))

import lockgate  # noqa: E402

COUNT, LINGER = 50, 20
client, async_client = lockgate.Client(), lockgate.AsyncClient()


def send(client, count=COUNT, linger=LINGER):
    for _ in range(count):
        client.send(topic, "record", linger=linger)


def send_half():
    send(client, COUNT // 2)


def send_after_the_main_thread():
    threading.Thread(target=lambda: (threading.main_thread().join(), send_half())).start()


async def send_async():
    for _ in range(COUNT):
        await async_client.send(topic, "record", linger=LINGER)


def share_with_child(method, target):
    send_half()
    child = multiprocessing.get_context(method).Process(target=target)
    child.start()
    child.join()


def main():
    match scenario:
        case "return":
            send(client)
        case "exception":
            send(client)
            raise ValueError("kaputt")
        case "dropped":
            send(lockgate.Client())
            gc.collect()
        case "many_dropped":
            for _ in range(5):
                send(lockgate.Client(), 1, linger=0.2)
            while True:
                client.flush()
                print("flushed", flush=True)
                time.sleep(0.1)
        case "asyncio":
            asyncio.run(send_async())
        case "os_fork":
            send_half()
            if os.fork():
                os.wait()
            else:
                send_half()
        case "fork" | "forkserver" | "spawn":
            share_with_child(scenario, send_half)
        case "child_thread":
            share_with_child("fork", send_after_the_main_thread)
        case "outage":
            impatient = lockgate.Client(timeout=float(input()))
            impatient.publish(topic, "first", linger=0)
            print("connected", flush=True)
            input()
            send(impatient, linger=0)


if __name__ == "__main__":
    main()
