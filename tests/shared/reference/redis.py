"""Redis and Valkey, without snapshots, and Sentinel."""

import shutil

from .server import ReferenceServer


class Redis(ReferenceServer):
    ready_pattern = "Ready to accept connections"
    program = "redis-server"

    @property
    def url(self) -> str:
        return f"redis://{self.address}"

    def launch(self) -> None:
        host, port = self.address.split(":")
        settings = {"bind": host, "port": port, "save": "", **self.settings}
        options = [part for name, value in settings.items() for part in (f"--{name}", str(value))]
        self.run(*options)

    def run(self, *arguments: str) -> None:
        # Debian's redis-server is a link to redis-check-rdb, which acts according to the name that it is called by.
        executable = shutil.which(self.program) or "redis-check-rdb"
        self.spawn([self.program, *arguments], executable=executable)


class Valkey(Redis):
    program = "valkey-server"


class Sentinel(Redis):
    """Monitors nothing until it receives `SENTINEL MONITOR`."""

    ready_pattern = "Sentinel ID is"

    def run(self, *arguments: str) -> None:
        (self.directory / "sentinel.conf").touch()
        super().run("sentinel.conf", "--sentinel", *arguments)
