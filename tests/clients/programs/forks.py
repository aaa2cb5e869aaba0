"""Forks while other threads use the client, then waits for Ctrl-C. Arguments: a stream and an empty queue."""

import multiprocessing
import os
import signal
import sys
import threading

import lockgate

stream, queue = sys.argv[1:]
signal.signal(signal.SIGINT, signal.default_int_handler)
context, client, done = multiprocessing.get_context("fork"), lockgate.Client(), threading.Event()
client.publish(queue, "held")
worker = client.worker(queue)
inherited = [worker.receive()]
joined = context.Barrier(3)


def churn():
    while not done.is_set():
        client.publish(stream, "parent")


def child():
    try:
        inherited.pop().ack()
    except lockgate.ClosedError as error:
        os.write(1, f"child {error.kind}\n".encode())
    # Children that generated the same member id would fence each other.
    with client, client.consume(stream, group=stream):
        client.publish(stream, "child")
        os.write(1, b"joined\n")
        joined.wait()


threading.Thread(target=churn, daemon=True).start()
children = [context.Process(target=child) for _ in range(2)]
for process in children:
    process.start()
done.set()
input()
joined.wait()
for process in children:
    process.join()
    assert process.exitcode == 0
inherited[0].ack()
try:
    print("waiting", flush=True)
    worker.receive()
except KeyboardInterrupt:
    client.publish(queue, "after")
    print("received", worker.receive().text())
