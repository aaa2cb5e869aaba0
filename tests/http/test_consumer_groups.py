"""An operator who may not read records sees a consumer group's lag, and can act on it."""

from support.api import failure, unique


def test_an_operator_sees_lag_resets_a_group_and_deletes_offsets(api):
    namespace = unique("shop")
    group = f"/v1/tenants/default/namespaces/{namespace}/groups/billing"
    orders, refunds = (api.create_topic(f"default/{namespace}/{name}") for name in ("orders", "refunds"))
    api.publish(orders, *"abc")
    api.publish(refunds, *"de")
    ops = api.using(api.create_key(unique("ops"), "manage:topic:*/*/*", "reset:group:*/*/*"))

    ops.post(f"{group}/reset", to="earliest", topics=["orders", "refunds"])
    assert [ops.get(group)[field] for field in ("lag", "total_lag")] == [5, 5]
    ops.delete(f"{group}/offsets/refunds")
    assert ops.get(group)["total_lag"] == 3
    assert failure(ops.send("GET", f"{orders}/records")) == (403, "forbidden")

    without_topics = api.using(api.create_key(unique("viewer"), "view:group:*/*/*"))
    assert without_topics.get(group)["total_lag"] is None
