"""A broker's metrics."""

import urllib.request
from dataclasses import dataclass

from harness.process import START_SECONDS, BenchError


@dataclass(frozen=True)
class Metrics:
    text: str

    def values(self, name: str) -> list[float]:
        """One value per series. A name with labels selects one series."""
        lines = [line for line in self.text.splitlines() if line.startswith((name + " ", name + "{"))]
        if not lines:
            raise BenchError(f"the broker exports no {name}")
        return [float(line.split()[-1]) for line in lines]

    def total(self, name: str) -> float:
        return sum(self.values(name))


def scrape(admin_url: str) -> Metrics:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(f"{admin_url}/metrics", timeout=START_SECONDS) as response:
        return Metrics(response.read().decode())
