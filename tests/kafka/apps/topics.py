"""Progress, leader kills and compaction of an application's topics."""

from support.waiting import until


def is_committed(cluster, group, topic):
    """The group's total lag would include a framework's internal topics."""
    partitions = [one for one in cluster.group(group)["partitions"] if one["topic"].endswith(topic)]
    return sum(one["offset"] or 0 for one in partitions) == len(cluster.read(topic))


def kill_leader(cluster, topic):
    """Kills the leader of a partition that has records."""
    partition = cluster.read(topic)[0].partition
    cluster.nodes[until(lambda: cluster.partitions(topic)[partition]["leader"])].kill()


def compact(cluster, topic):
    """Makes compaction due, which takes a week by default, and waits until only each key's last record is left."""
    assert cluster.topic_settings(topic)["cleanup"] == "compact"
    records = cluster.read(topic)
    last = {record.key: record for record in records}
    assert len(last) < len(records), f"{topic} has nothing to compact"
    cluster.cli("topic", "alter", topic, "--set=segment_ms=100ms", "--set=min_dirty_ratio=0")
    until(lambda: len(cluster.read(topic)) == len(last), lambda: cluster.read(topic))
    assert {record.key: record for record in cluster.read(topic)} == last
