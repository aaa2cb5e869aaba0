"""A partition's first election is not an outage."""

from support.waiting import until

from .conftest import Deploy


def test_a_new_topic_and_added_partitions_are_never_critical(deploy: Deploy, pool) -> None:
    brokers = deploy(3)
    api = brokers[0].admin

    def create_and_expand() -> None:
        topic = api.create_topic(partitions=6)
        api.publish(topic, *({"partition": partition} for partition in range(6)))
        api.post(f"{topic}/partitions", partitions=12)
        api.publish(topic, *({"partition": partition} for partition in range(12)))

    def has_settled() -> bool:
        is_done = change.done()
        reports = [broker.admin.get("/v1/system/health") for broker in brokers]
        assert all(report["status"] != "critical" for report in reports), reports
        return is_done and all(report["status"] == "ok" for report in reports)

    change = pool.submit(create_and_expand)
    until(has_settled)
    change.result()
