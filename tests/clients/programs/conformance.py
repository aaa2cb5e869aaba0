"""Drives the Python client for test_conformance.py, which describes the commands."""

import os
import sys
import threading
import time

import lockgate

client = lockgate.Client(timeout=int(sys.argv[1]) / 1000 if sys.argv[1:] else None)


def emit(line):
    os.write(1, f"{line}\n".encode())


def describe(value):
    return value.decode() if value.strip(b"x") else f"{len(value)} bytes"


def handle(message):
    if message.text() == "gate":
        emit("gate started")
        while not os.path.exists("go"):
            time.sleep(0.02)
    if message.text() == "hold":
        emit("hold started")
        message.wait_lost()
        emit("hold lost")
    elif message.text().endswith("7") and message.attempt == 1:
        raise ValueError("unlucky")
    else:
        emit(f"work {describe(message.value)}")


def run(command, topic, *values):
    try:
        match command:
            case "publish":
                for delivery in [client.send(topic, value, key=value[0]) for value in values]:
                    delivery.result()
                emit("publish ok")
            case "read" | "consume":
                for record in client.read(topic) if command == "read" else client.consume(topic, group=topic):
                    emit(f"{command} {record.text()}")
            case "work":
                client.work(topic, handle, concurrency=8)
            case "fill":
                client.publish(topic, b"x" * int(values[0]), key="x")
                emit("fill ok")
            case "store":
                client.cache(topic).put("x", b"x" * int(values[0]))
                emit(f"store {describe(client.cache(topic).get('x').value)}")
            case "reauthenticate":
                client.reauthenticate(topic)
                emit("reauthenticate ok")
            case "incr":
                emit(f"incr {client.cache(topic).incr('count')}")
    except (lockgate.NotAppliedError, lockgate.OutcomeUnknownError) as error:
        emit(f"{command} {error.kind} {'not_applied' if isinstance(error, lockgate.NotAppliedError) else 'unknown'}")
        raise


emit("ready")
for line in sys.stdin:
    threading.Thread(target=run, args=line.split(), daemon=True).start()
