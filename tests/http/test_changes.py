"""The snapshot, changes and events, and waiting requests during a shutdown."""

import http.client
import json

from support.api import LONG_POLL_MS, failure, topic_name, unique
from support.broker import Broker
from support.waiting import PATIENCE, until


def changed(page):
    return [(one["object"], one["name"], one["deleted"]) for one in page["items"]]


def events(response):
    """The id and data of each server-sent event."""
    assert (response.status_code, response.headers["Content-Type"]) == (200, "text/event-stream")
    fields = {}
    for line in response.iter_lines(chunk_size=None, decode_unicode=True):
        name, _, value = line.partition(": ")
        fields[name] = value
        if not line and "data" in fields:
            yield fields["id"], json.loads(fields.pop("data"))


def test_changes_continue_from_a_snapshot(api):
    old = api.create_topic()
    snapshot = api.get("/v1/snapshot")
    assert topic_name(old) in [topic["name"] for topic in snapshot["topics"]]
    [assignment] = [one for one in snapshot["assignments"] if one["topic"] == topic_name(old)]
    assert (assignment["partition"], assignment["leader"], assignment["replicas"]) == (0, 1, [1])
    assert [node["id"] for node in snapshot["nodes"]] == [1]
    assert snapshot["settings"] == api.get("/v1/settings")

    new = api.create_topic()
    api.delete(old)
    api.create_key(unique("key"))
    api.patch("/v1/settings", set={"scrub.every": "8d"})
    page = api.get("/v1/changes", since=snapshot["cursor"])
    expected = {("topic", topic_name(new), False), ("topic", topic_name(old), True)}
    assert expected | {("access", None, False), ("settings", None, False)} <= set(changed(page))
    versions = [one["version"] for one in page["items"]]
    assert versions == sorted(versions)
    assert api.get("/v1/changes", since=page["cursor"], wait_ms=50)["items"] == []


def test_a_long_poll_on_one_node_returns_a_change_made_on_another(cluster, pool):
    name, cursor = f"default/default/{unique('topic')}", cluster[1].admin.get("/v1/snapshot")["cursor"]

    def follow(cursor):
        for _ in range(100):
            page = cluster[3].admin.get("/v1/changes", since=cursor, wait_ms=LONG_POLL_MS)
            assert page["cursor"] != cursor
            if ("topic", name, False) in changed(page):
                return True
            cursor = page["cursor"]
        return False

    poll = pool.submit(follow, cursor)
    cluster[2].admin.create_topic(name)
    assert poll.result()


def test_a_viewer_sees_only_the_assignments_of_topics_without_a_grant(api):
    visible, hidden, deleted = (unique("topic") for _ in range(3))
    viewer = api.using(api.create_key(unique("viewer"), "view:cluster:*", f"publish:topic:{visible}"))
    cursor = viewer.get("/v1/snapshot")["cursor"]
    api.delete(api.create_topic(deleted))
    api.create_topic(hidden)
    name = topic_name(api.create_topic(visible))
    assert {one[1] for one in changed(viewer.get("/v1/changes", since=cursor)) if one[0] == "topic"} == {name}
    snapshot = viewer.get("/v1/snapshot")
    assert [topic["name"] for topic in snapshot["topics"]] == [name]
    assert {name, f"default/default/{hidden}"} <= {one["topic"] for one in snapshot["assignments"]}


def test_missing_changes_are_reported_as_a_gap(api, tmp_path):
    with Broker(tmp_path) as broker:
        cursor = broker.admin.get("/v1/snapshot")["cursor"]
        assert failure(api.send("GET", f"/v1/changes?since={cursor}")) == (410, "gap"), "another cluster's cursor"
        broker.admin.create_topic()
        broker.restart()
        assert failure(broker.admin.send("GET", f"/v1/changes?since={cursor}")) == (410, "gap")
        assert failure(broker.admin.send("GET", "/v1/changes?since=yesterday")) == (400, "invalid_request")
        assert broker.admin.status(f"/v1/changes?since={broker.admin.get('/v1/snapshot')['cursor']}") == 200


def test_a_viewers_key_follows_and_resumes_events(tmp_path):
    (tmp_path / "token").write_text("a-token-for-the-admin-port")
    with Broker(tmp_path, admin_token_file="token") as broker:
        viewer = broker.admin.using(broker.admin.create_key("viewer", "view:cluster:*"))
        with viewer.send("GET", "/v1/events", stream=True) as response:
            last = next(event_id for event_id, event in events(response) if event["event"] == "ready")
        with viewer.send("GET", "/v1/events", headers={"Last-Event-ID": last}, stream=True) as response:
            broker.admin.patch("/v1/settings", set={"scrub.every": "8d"})
            broker.process.terminate()
            rest = [event["event"] for _, event in events(response)]
        assert "ready" not in rest
        assert "settings_changed" in rest


def test_an_event_stream_ends_when_its_key_is_deleted(tmp_path):
    (tmp_path / "token").write_text("a-token-for-the-admin-port")
    with Broker(tmp_path, admin_token_file="token") as broker:
        viewer = broker.admin.using(broker.admin.create_key("viewer", "view:cluster:*"))
        with viewer.send("GET", "/v1/events", stream=True) as response:
            stream = events(response)
            next(event for _, event in stream if event["event"] == "ready")
            broker.admin.delete("/v1/api-keys/viewer")
            broker.admin.patch("/v1/settings", set={"scrub.every": "8d"})
            assert not any(event["event"] == "settings_changed" for _, event in stream)


def test_waiting_requests_end_when_a_shutdown_begins(tmp_path):
    # The process outlasts every long poll, so only the start of the shutdown can end them with an error.
    with Broker(tmp_path, shutdown_pre_drain="600s") as broker:
        admin = broker.admin
        queue, client = admin.create_queue(), admin.using(admin.create_key("app", "subscribe:topic:*"))
        cursor = admin.get("/v1/snapshot")["cursor"]
        polls = [
            admin.open("GET", f"/v1/changes?since={cursor}&wait_ms={LONG_POLL_MS}"),
            client.open("GET", f"{queue}/records?wait_ms={LONG_POLL_MS}"),
            client.open("POST", f"{queue}/groups/default/lease", body={"wait_ms": LONG_POLL_MS}),
        ]
        broker.wait_for_requests("app", 2)
        broker.process.terminate()
        for connection in polls:
            with connection, http.client.HTTPResponse(connection) as response:
                response.begin()
                assert (response.status, json.load(response)["error"]["kind"]) == (503, "shutting_down")
        until(lambda: admin.status("/v1/system/ready") == 503)
        assert admin.publish(queue, "still served") == [{"partition": 0, "offset": 0}]
        broker.process.terminate()
        assert broker.process.wait(PATIENCE) == 0


def test_a_denied_topic_is_neither_readable_nor_reported(api):
    denied = unique("topic")
    grants = ["view:cluster:*", "subscribe:topic:*", f"deny-all:topic:{denied}"]
    viewer = api.using(api.create_key(unique("viewer"), *grants))
    cursor = viewer.get("/v1/snapshot")["cursor"]
    hidden, visible = api.create_topic(denied), api.create_topic(unique("topic"))
    assert [viewer.send("GET", f"{topic}/records").status_code for topic in (hidden, visible)] == [403, 200]
    names = {one[1] for one in changed(viewer.get("/v1/changes", since=cursor)) if one[0] == "topic"}
    assert names & {topic_name(hidden), topic_name(visible)} == {topic_name(visible)}
