"""Redis, without snapshots."""

import shutil

from .server import ReferenceServer


class Redis(ReferenceServer):
    ready_pattern = "Ready to accept connections"

    @property
    def url(self) -> str:
        return f"redis://{self.address}"

    def launch(self) -> None:
        host, port = self.address.split(":")
        settings = {"bind": host, "port": port, "save": "", **self.settings}
        options = [part for name, value in settings.items() for part in (f"--{name}", str(value))]
        # Debian's redis-server is a link to redis-check-rdb, which acts according to the name that it is called by.
        self.spawn(["redis-server", *options], executable=shutil.which("redis-server") or "redis-check-rdb")
