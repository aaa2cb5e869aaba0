"""Power cuts under load on every protocol, with backups and tiering."""

import contextlib
import os
import time

import pytest
from support.waiting import until

from rig.backups import Backups
from rig.load import running
from rig.site import start_site
from rig.volume import DROP_ALL, LOSSES, Flush
from rig.workloads import AmqpQueue, IntervalStream, KafkaStream, NativeStream, RedisKeys, TieredStream

CUTS = int(os.environ["LOCKGATE_POWER_CUTS"])
# Every check reads all data, so a long run continues with a new cluster.
CUTS_PER_CLUSTER = 10
DURABLE_WORKLOADS = [NativeStream, KafkaStream, RedisKeys, AmqpQueue, TieredStream]
# The local limit, the open segment, and a segment that is partly within the limit.
TIERED_LOCAL_BYTES_MAX = 3 << 20


@contextlib.contextmanager
def create_workloads(site, kinds):
    """Closes the clients only after a success: one that is still retrying would block."""
    workloads = [kind(site) for kind in kinds]
    yield workloads
    for workload in workloads:
        workload.close()


def evict_earlier_records(site, backups, tiered):
    """Pushes the records so far beyond the local limit, so that only the store has them. A point uploads them."""
    end_bytes = tiered.written_bytes() + TIERED_LOCAL_BYTES_MAX
    while tiered.written_bytes() < end_bytes:
        tiered.write_round()
    backups.create()
    until(lambda: tiered.local_bytes(site) <= TIERED_LOCAL_BYTES_MAX, lambda: site.partitions(tiered.name))


def report_service(load, since, event):
    seconds = load.wait_for_rounds(1, since)
    details = ", ".join(f"{name} {value:.1f}" for name, value in seconds.items())
    print(f"    serves {max(seconds.values()):.1f} s after {event} ({details})")


def choose_flush(chance):
    """Most flushes are of one block or of nothing, so half of the cuts wait for a large one."""
    return chance.choice([Flush(chance.randint(1, 40), 1), Flush(chance.randint(1, 10), 32 << 10)])


def restore_power(site, machines, chance):
    print(f"    {site.restore_power(machines, chance.choice(LOSSES), chance)}")
    for machine in machines:
        machine.verify_storage()


def cut_and_restart(site, machines, load, backups, chance, interrupts_recovery):
    with backups.in_flight():
        site.cut_power(machines, at_flush=choose_flush(chance))
    has_survivors = len(machines) < len(site.machines)
    if has_survivors:
        report_service(load, time.monotonic(), "the cut")
    restore_power(site, machines, chance)
    if interrupts_recovery:
        print("    and again during the start")
        for machine in machines:
            machine.launch()
        site.cut_power(machines, at_flush=choose_flush(chance))
        restore_power(site, machines, chance)
    start = time.monotonic()
    site.start(machines)
    if not has_survivors:
        report_service(load, start, "the start")
    load.wait_for_rounds(1, time.monotonic())


@pytest.mark.parametrize("first_cut", range(0, CUTS, CUTS_PER_CLUSTER))
@pytest.mark.parametrize("scenario", ["standalone", "together", "in_turn"])
def test_acknowledged_writes_survive(file_system, scenario, first_cut, chance, tmp_path):
    size = 1 if scenario == "standalone" else 3
    # A topic with several replicas always syncs.
    kinds = [IntervalStream, *DURABLE_WORKLOADS] if size == 1 else DURABLE_WORKLOADS
    with start_site(tmp_path, file_system, size) as site, create_workloads(site, kinds) as workloads:
        backups = Backups(site)
        tiered = workloads[-1]
        evict_earlier_records(site, backups, tiered)

        print()
        for cut in range(first_cut, min(CUTS, first_cut + CUTS_PER_CLUSTER)):
            machines = [site.machines[cut % size]] if scenario == "in_turn" else site.machines
            print(f"  cut {cut + 1}: {', '.join(machine.directory.name for machine in machines)}")
            with running(workloads) as load:
                load.wait_for_rounds(chance.randint(1, 20), time.monotonic())
                backups.create()
                cut_and_restart(site, machines, load, backups, chance, interrupts_recovery=cut % 2 == 1)
            site.wait_healthy()
            for workload in workloads:
                workload.check(site)
            site.assert_no_damage_reported([IntervalStream.name])

        evict_earlier_records(site, backups, tiered)
        tiered.check(site)
        points = backups.check_all(workloads, tmp_path / "restored")
        writes = sum(len(workload.acknowledged) for workload in workloads)
        print(f"  checked {writes} acknowledged writes, and restored {points} backup points")


def test_every_check_notices_a_disk_that_ignores_flushes(chance, tmp_path):
    with start_site(tmp_path, "ext4", 1) as site, create_workloads(site, DURABLE_WORKLOADS) as workloads:
        site.machines[0].volume.ignore_flushes()
        for workload in workloads:
            assert workload.write_round()
        site.cut_power(site.machines)
        site.restore_power(site.machines, DROP_ALL, chance)
        site.start(site.machines)
        for workload in workloads:
            with pytest.raises(AssertionError, match="lost acknowledged writes"):
                workload.check(site)
