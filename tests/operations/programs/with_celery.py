"""A Celery worker, or the client that sends it tasks. Arguments: worker|client ADDRESS USER PASSWORD."""

import sys
import traceback

from celery import Celery
from kombu.exceptions import OperationalError

from events import emit, numbers_to_send

NAME = "celery"
role, address, user, password = sys.argv[1:]
app = Celery(NAME, broker=f"amqp://{user}:{password}@{address}/")
# By default, Celery requests no confirms.
app.conf.broker_transport_options = {"confirm_publish": True}


@app.task(name="receive")
def receive(number: int) -> None:
    emit(NAME, "received", number)


def send() -> None:
    for number in numbers_to_send(NAME):
        try:
            receive.delay(number)
            emit(NAME, "confirmed", number)
        except OperationalError:
            traceback.print_exc()


if role == "worker":
    app.Worker(concurrency=1, quiet=True, loglevel="INFO").start()
else:
    send()
