"""The systemd unit."""

import shlex

from launcher import BINARY

from support.container import Container, make_directory
from support.tools import DEPLOY, attempt, run, until

TEXT = (DEPLOY / "systemd" / "lockgate.service").read_text()
UNIT = dict(line.split("=", 1) for line in TEXT.splitlines() if "=" in line and not line.startswith("#"))


def test_systemd_accepts_the_unit_without_warnings_and_rates_it_as_confined(tmp_path):
    # `verify` requires the program to exist.
    (tmp_path / "lockgate").symlink_to(BINARY)
    unit = tmp_path / "lockgate.service"
    unit.write_text(TEXT.replace("/usr/local/bin", str(tmp_path)))
    result = attempt("systemd-analyze", "verify", unit)
    assert result.returncode == 0, result.stderr
    # An unknown directive is only a warning.
    assert "lockgate.service" not in result.stdout + result.stderr
    run("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)


def test_the_units_command_needs_only_its_state_directory(network, tmp_path):
    user, state = (999, 999), f"/var/lib/{UNIT['StateDirectory']}"
    config = {"lockgate.toml": 'shutdown.pre_drain = "100ms"\n'}
    mounts = {
        state: (make_directory(tmp_path / "state", user, int(UNIT["StateDirectoryMode"], 8)), True),
        "/etc/lockgate": (make_directory(tmp_path / "etc", (0, 0), 0o755, config), False),
    }
    service = Container(network, "service", mounts=mounts, user=user).start(*shlex.split(UNIT["ExecStart"]))
    until(lambda: service.check() or "is ready" in service.log.read_text())
    service.output("lockgate", "topic", "create", "orders")
    service.output("lockgate", "produce", "orders", input="hello\n")
    assert service.output("lockgate", "consume", "orders") == "hello\n"
    assert service.stop(timeout=int(UNIT["TimeoutStopSec"])) == 0
