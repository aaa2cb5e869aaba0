"""A Celery application behaves the same on Lockgate's transport and on RabbitMQ."""

import pytest
from reference.compare import assert_same
from reference.rabbitmq import RabbitMQ

import celery_scenarios as scenarios
from support.waiting import PATIENCE, unique


@pytest.fixture(scope="module")
def rabbitmq(tmp_path_factory):
    with RabbitMQ(tmp_path_factory.mktemp("rabbitmq")) as server:
        yield server


@pytest.fixture
def compare(lockgate, rabbitmq, tmp_path_factory):
    def compare(scenario, *arguments, **options):
        def observe(url):
            with scenarios.Site(tmp_path_factory.mktemp("site"), url) as site:
                # The tests share RabbitMQ's virtual host.
                site.app.control.purge()
                yield "outcome", scenario(site, *arguments, **options)
                yield "left in the queue", site.app.control.purge()

        assert_same(observe, f"lockgate://{lockgate.address}/{unique('site')}", rabbitmq.url)

    return compare


def test_a_backlog_a_retry_and_a_chain(compare):
    def scenario(site):
        site.send("add", [1, 2])
        worker = site.start_worker()
        (site.app.signature("add", [3, 4], {"failures": 2}) | site.app.signature("add", [5])).delay()
        site.results(3)
        worker.terminate()
        return {"exit status": worker.wait(PATIENCE), "results": site.results()}

    compare(scenario)


@pytest.mark.parametrize("is_free_during_cut", [False, True])
def test_a_network_cut(compare, is_free_during_cut):
    compare(scenarios.network_cut, "prefork", is_free_during_cut=is_free_during_cut)


@pytest.mark.parametrize(
    "scenario",
    [
        scenarios.cancellation_on_connection_loss,
        scenarios.worker_before_broker,
        scenarios.routed_retries,
        scenarios.topic_routing,
        scenarios.queue_names,
        scenarios.requeued_failures,
    ],
)
def test_scenario(compare, scenario):
    compare(scenario)


@pytest.mark.parametrize("length", [900_000, 16_000_000])
def test_a_large_result(compare, length):
    compare(scenarios.large_result, length)
