"""Dedicated controllers, and public and private brokers behind one advertised address."""

import pytest
from timeouts import bound

NAME = "lockgate-edge"
FOUNDER = f"{NAME}-controller-1"
SETTINGS = [
    "controllers.replicas=3",
    "brokers.replicas=2",
    "privateBrokers.replicas=2",
    f"service.advertise={NAME}:7400",
    "podDisruptionBudget.rollingUpdates=true",
]


@pytest.mark.full
def test_a_rolling_upgrade_keeps_every_record(release, load):
    with load.running():
        release.apply("image.tag=current", "cluster.bootstrap=false")
        for pod in (f"{NAME}-private-1001", f"{NAME}-private-1002"):
            assert release.pods()[pod]["spec"]["containers"][0]["image"] == "localhost/lockgate:released"
            release.wait_until_available()
            release.recreate(pod)
        release.assert_upgraded()
    assert load.longest_stall() < bound(10)
