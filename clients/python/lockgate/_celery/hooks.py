"""What the transport needs from Celery itself, beyond Kombu's interface.

On RabbitMQ, a connection error makes Celery discard its prefetched tasks. Raising one here would also requeue running
tasks whose leases survive, for example through a failover. So each task's lease is checked just before it starts.
"""

import functools
import logging
from collections.abc import Iterator
from typing import Any

from celery import current_app, signals
from celery.exceptions import Reject, TaskRevokedError
from kombu.utils.encoding import safe_repr

from .bindings import Binding

log = logging.getLogger("lockgate")


def is_event_exchange(exchange: str) -> bool:
    return bool(exchange == current_app.conf.event_exchange)


def configured_bindings(exchange: str) -> Iterator[Binding]:
    """The bindings in `task_queues`, of which a publisher declares only one queue's."""
    for queue in list(current_app.amqp.queues.values()):
        for source in (queue, *queue.bindings):
            if source.exchange and source.exchange.name == exchange:
                yield Binding(source.exchange.type, source.routing_key or "", queue.name)


def _withdraw_if_unsafe(request: Any) -> bool:
    """Returns whether the task went back to the broker, because another worker may get it."""
    channel, tag = request.message.channel, request.message.delivery_tag
    if channel.holds(tag):
        return False
    # Only workers load this module.
    from celery.worker.state import task_ready

    log.warning("task %s[%s] was not started, because its lease may be lost", request.name, request.id)
    task_ready(request)
    channel.basic_reject(tag, requeue=True)
    return True


def _cancel(request: Any, pool: Any) -> None:
    if request.time_start and not request.acknowledged:
        log.warning("cancelling task %s[%s], because its lease is lost", request.name, request.id)
        try:
            request.cancel(pool)
        except Exception:
            log.warning("cannot cancel task %s[%s]", request.name, request.id, exc_info=True)
        else:
            request.message.channel.basic_reject(request.message.delivery_tag, requeue=True)


def _leased_class(base: Any, consumer: Any) -> type:
    from celery.concurrency.thread import TaskPool

    # This pool queues tasks internally. It accepts each on the thread that runs it, where an exception prevents that.
    is_thread_pool = isinstance(consumer.pool, TaskPool)

    class LeasedRequest(base):  # type: ignore[misc]
        __slots__ = ()

        def execute_using_pool(self, pool: Any, **options: Any) -> Any:
            if not _withdraw_if_unsafe(self):
                return super().execute_using_pool(pool, **options)
            if consumer.hub and (slots := consumer.controller.semaphore):
                # Releasing a slot starts the next task, so a direct call would recurse once per prefetched task.
                consumer.hub.call_soon(slots.release)
            return None

        def on_accepted(self, *args: Any, **options: Any) -> Any:
            if is_thread_pool and _withdraw_if_unsafe(self):
                raise TaskRevokedError(self.id)
            return super().on_accepted(*args, **options)

        def on_timeout(self, soft: bool, timeout: float) -> Any:
            if not soft:
                self.message.lockgate_lease.error = f"the hard time limit of {timeout} s was exceeded"
            return super().on_timeout(soft, timeout)

        def on_failure(self, exc_info: Any, *args: Any, **options: Any) -> Any:
            # Billiard wraps an exception to carry its traceback between processes.
            error = getattr(exc_info.exception, "exc", exc_info.exception)
            if not isinstance(error, Reject):
                self.message.lockgate_lease.error = safe_repr(error)
            return super().on_failure(exc_info, *args, **options)

    return LeasedRequest


def _on_task_received(sender: Any, request: Any, **_: Any) -> None:
    # A message has no lease if it comes from another transport, or needs no acknowledgement.
    if not (lease := getattr(request.message, "lockgate_lease", None)):
        return
    # Celery creates a request class per task and connection. Extending it keeps an application's own `Task.Request`.
    base = type(request)
    if "_lockgate_class" not in vars(base):
        base._lockgate_class = _leased_class(base, sender)
    request.__class__ = base._lockgate_class
    if request.task.acks_late and sender.app.conf.worker_cancel_long_running_tasks_on_connection_loss:
        lease.on_lost = functools.partial(_cancel, request, sender.pool)


signals.task_received.connect(_on_task_received)
