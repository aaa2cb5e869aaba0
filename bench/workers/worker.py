"""Fills a queue, then times one Python worker with an empty handler. Arguments: SYSTEM ADDRESS COUNT SIZE PREFETCH."""

import json
import sys
import time

import lockgate
import pika

system, address = sys.argv[1:3]
count, size, prefetch = map(int, sys.argv[3:])
body = b"x" * size
handled = 0


def with_lockgate():
    """The time ends when the last acknowledgement is durable."""

    def handle(_):
        global handled
        if (handled := handled + 1) == count:
            worker.stop()

    with lockgate.Client(address) as client:
        client.create_topic("jobs", kind="queue")
        for delivery in [client.send("jobs", body) for _ in range(count)]:
            delivery.result()
        start = time.perf_counter()
        worker = client.worker("jobs", prefetch=prefetch)
        assert worker.run(handle).settled == count
        return time.perf_counter() - start, "Lockgate"


def with_pika():
    """AMQP does not confirm acknowledgements, so the time ends when the last one is sent."""

    def handle(channel, method, *_):
        global handled
        channel.basic_ack(method.delivery_tag)
        if (handled := handled + 1) == count:
            channel.stop_consuming()

    with pika.BlockingConnection(pika.URLParameters(f"amqp://{address}")) as connection:
        channel, persistent = connection.channel(), pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)
        channel.queue_declare("jobs", durable=True, arguments={"x-queue-type": "quorum"})
        for _ in range(count):
            channel.basic_publish("", "jobs", body, persistent)
        while channel.queue_declare("jobs", passive=True).method.message_count < count:
            time.sleep(0.1)
        channel.basic_qos(prefetch_count=prefetch)
        start = time.perf_counter()
        channel.basic_consume("jobs", handle)
        channel.start_consuming()
        version = connection._impl.server_properties["version"]
        return time.perf_counter() - start, f"pika {pika.__version__} on RabbitMQ {version}"


seconds, name = with_lockgate() if system == "lockgate" else with_pika()
print(json.dumps({"name": name, "per_second": count / seconds}))
