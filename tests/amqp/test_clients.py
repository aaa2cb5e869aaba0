"""Client libraries work on a new broker, without any set-up."""

from harness.peer import Endpoint
from harness.programs import TOURS, run
from support import brokers
from support.waiting import concurrently


def test_pika_and_amqplib_work_on_a_new_broker(tmp_path):
    with brokers.single(tmp_path) as cluster:
        concurrently(lambda client: run(TOURS[client], Endpoint(cluster.address)), TOURS)
