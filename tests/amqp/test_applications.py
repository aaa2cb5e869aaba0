"""Applications pass the same checks on RabbitMQ and through a gateway. Only the URL differs."""

import os
from pathlib import Path

import pytest
from launcher import free_address

from harness.programs import ROOT, TOURS, run
from support.waiting import PATIENCE

pytestmark = pytest.mark.apps
TIMEOUT = 4 * PATIENCE


@pytest.fixture
def installed():
    return Path(os.environ["LOCKGATE_AMQP_APPS"])


@pytest.mark.parametrize("client", TOURS)
def test_client_tour(endpoint, client):
    run(TOURS[client], endpoint)


def test_amqp091_go(installed, endpoint):
    run([installed / "go-tour"], endpoint)


def test_spring_amqp(installed, endpoint):
    classes = f"{installed}/spring-jars/*:{installed}/spring-classes"
    run(["java", "-XX:TieredStopAtLevel=1", "-cp", classes, "Tour"], endpoint, timeout=TIMEOUT)


def test_celery_with_flower(installed, cluster, endpoint, layout):
    # The reference server has no management plugin, from which Flower reads queue lengths.
    api = [] if layout == "rabbitmq" else [cluster.nodes[1].url.replace("://", "://guest:guest@") + "/api/"]
    run([installed / "venv/bin/python", ROOT / "apps/celery_tour.py"], endpoint, free_address(), *api, timeout=TIMEOUT)
