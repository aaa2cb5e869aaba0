"""Uses pika with its default settings. Arguments: the URL and a prefix for names."""

import sys

import pika
import pika.exceptions

REPLY_TO = "amq.rabbitmq.reply-to"
url, name = sys.argv[1:]

with pika.BlockingConnection(pika.URLParameters(url)) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    channel.exchange_declare(name, "topic", durable=True)
    channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
    channel.queue_bind(name, name, "order.*")
    bodies = [b"%d" % number for number in range(10)]
    for body in bodies:
        channel.basic_publish(name, "order.paid", body, pika.BasicProperties(delivery_mode=2, headers={"n": 1}))
    try:
        channel.basic_publish(name, "unbound", b"returned", mandatory=True)
    except pika.exceptions.UnroutableError as error:
        assert error.messages[0].body == b"returned"
    else:
        raise AssertionError("the message was not returned")

    channel.basic_qos(prefetch_count=3)
    deliveries = channel.consume(name)
    for expected in bodies:
        method, properties, body = next(deliveries)
        assert (body, method.routing_key, properties.headers["n"]) == (expected, "order.paid", 1)
        channel.basic_ack(method.delivery_tag)
    channel.cancel()
    assert channel.basic_get(name) == (None, None, None)

    def respond(server, _, properties, body):
        server.basic_publish("", properties.reply_to, body.upper())

    server, replies = connection.channel(), []
    requests = server.queue_declare("", exclusive=True).method.queue
    server.basic_consume(requests, respond, auto_ack=True)
    channel.basic_consume(REPLY_TO, lambda *delivery: replies.append(delivery[-1]), auto_ack=True)
    channel.basic_publish("", requests, b"ping", pika.BasicProperties(reply_to=REPLY_TO))
    while not replies:
        connection.process_data_events(1)
    assert replies == [b"PING"]

    assert channel.queue_delete(name).method.message_count == 0
    channel.exchange_delete(name)
    try:
        channel.queue_declare(name, passive=True)
    except pika.exceptions.ChannelClosedByBroker as error:
        assert error.reply_code == 404
    else:
        raise AssertionError("the queue still exists")
