"""Other brokers on loopback. Each function yields the broker's address."""

import contextlib
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from harness.process import Command, free_port, running, wait_until_ready

# Debian's wrapper switches to another user and leaves the process group, so the script behind it is run instead.
UNWRAPPED = {"/usr/sbin/rabbitmq-server": "/usr/lib/rabbitmq/bin/rabbitmq-server"}


@contextlib.contextmanager
def serving(directory: str, command: Command, ready: str, variables: Mapping[str, str] | None = None) -> Iterator[None]:
    log = Path(directory, f"{Path(str(command[0])).name}.out")
    with log.open("w") as file, running(command, variables, cwd=directory, stdout=file, stderr=file) as process:
        try:
            wait_until_ready(process, log, ready)
            yield
        finally:
            # A graceful shutdown would save data that is about to be removed.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def redis() -> Iterator[str]:
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", "--appendonly", "yes"]
    command += ["--appendfsync", "always", "--auto-aof-rewrite-percentage", 0]
    with tempfile.TemporaryDirectory(prefix="redis-") as directory, serving(directory, command, "Ready to accept"):
        yield f"127.0.0.1:{port}"


@contextlib.contextmanager
def rabbitmq() -> Iterator[str]:
    program = shutil.which("rabbitmq-server") or "rabbitmq-server"
    port, mapper_port = free_port(), free_port()
    with tempfile.TemporaryDirectory(prefix="rabbitmq-", ignore_cleanup_errors=True) as directory:
        variables = {
            # A conda environment has its Erlang next to the server.
            "PATH": f"{Path(program).parent}:{os.environ['PATH']}",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(mapper_port),
            "RABBITMQ_NODENAME": f"bench-{port}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(port),
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            # Plugins would open listeners on every interface.
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{directory}/plugins",
            "RABBITMQ_LOGS": "-",
            **dict.fromkeys(["HOME", "RABBITMQ_MNESIA_BASE", "RABBITMQ_LOG_BASE"], directory),
        }
        # Otherwise the server would start a port mapper that outlives it.
        with (
            serving(directory, ["epmd", "-d"], "epmd running", variables),
            serving(directory, [UNWRAPPED.get(program, program)], "Server startup complete", variables),
        ):
            yield f"127.0.0.1:{port}"
