"""A stand-in for a container engine: this machine's /usr and the binary under test, in namespaces.

The process is PID 1, has no capabilities, and can write only to its volumes.
"""

import json
import os
import signal
import subprocess
from pathlib import Path

from launcher import BINARY

from support import image
from support.tools import PATIENCE, attempt, program

SYSTEM = ["/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/ssl/certs"]


class Container:
    """`mounts` maps paths in the container to (source, is writable). Side "outside" has no route to "inside"."""

    def __init__(self, network, name, *, mounts=None, environment=None, user=image.USER, groups=(), side="inside"):
        self.network, self.name, self.user, self.groups = network, name, user, groups
        self.mounts, self.environment = mounts or {}, environment or {}
        self.namespace, self.address = network.add_host(side)
        self.log = network.directory / f"{name}.log"
        self.process = None

    def sandbox(self, *options):
        mounts = [("--ro-bind-try", path, path) for path in SYSTEM] + [
            ("--tmpfs", "/usr/local"),
            ("--ro-bind", BINARY, "/usr/local/bin/lockgate"),
            ("--ro-bind", self.network.dns, "/dns"),
            ("--symlink", "/dns/hosts", "/etc/hosts"),
            *(("--bind" if rw else "--ro-bind", source, path) for path, (source, rw) in self.mounts.items()),
        ]
        # bwrap would create a mount point's parents with mode 0700.
        arguments = []
        for mount in mounts:
            for parent in reversed(Path(mount[-1]).parents[:-1]):
                arguments += ["--dir", parent]
            arguments += mount
        environment = {"PATH": "/usr/local/bin:/usr/bin:/bin", **self.environment}
        groups = f"--groups={','.join(map(str, self.groups))}" if self.groups else "--clear-groups"
        return [
            *("ip", "netns", "exec", self.namespace, program("bwrap"), *options, *arguments),
            *("--unshare-pid", "--as-pid-1", "--die-with-parent", "--proc", "/proc", "--dev", "/dev"),
            *("--remount-ro", "/", "--chdir", "/", "--clearenv"),
            *(word for pair in environment.items() for word in ("--setenv", *pair)),
            *("setpriv", f"--reuid={self.user[0]}", f"--regid={self.user[1]}", groups),
            *("--no-new-privs", "--bounding-set=-all", "--inh-caps=-all", "--pdeathsig=keep"),
        ]

    def execute(self, *command, input=""):
        """Runs a command to its end, with this container's network and mounts."""
        return attempt(*self.sandbox(), *command, input=input)

    def output(self, *command, input=""):
        result = self.execute(*command, input=input)
        assert result.returncode == 0, f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
        return result.stdout

    def start(self, *command):
        reader, writer = os.pipe()
        with self.log.open("a") as log, open(reader) as info:
            self.process = subprocess.Popen(
                [*map(str, self.sandbox("--info-fd", writer)), *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[writer],
            )
            os.close(writer)
            self.pid = json.load(info)["child-pid"]
        self.network.callback(self.stop, signal.SIGKILL)
        return self

    def is_running(self):
        return self.process.poll() is None

    def check(self):
        assert self.is_running(), f"{self.name} exited with {self.process.returncode}:\n{self.log.read_text()}"

    def stop(self, number=signal.SIGTERM, timeout=PATIENCE):
        """Returns the exit code."""
        if self.is_running():
            os.kill(self.pid, number)
        return self.process.wait(timeout)


def make_directory(path, owner, mode, files=None, file_mode=0o644):
    path.mkdir(parents=True)
    os.chown(path, *owner)
    path.chmod(mode)
    for name, text in (files or {}).items():
        (path / name).write_text(text)
        os.chown(path / name, *owner)
        (path / name).chmod(file_mode)
    return path
