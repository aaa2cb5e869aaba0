"""A Prometheus exporter as a child process, and assertions on its figures."""

import math
import re
from dataclasses import dataclass
from urllib.error import HTTPError
from urllib.request import urlopen

from reference.server import ReferenceServer

from .brokers import connect
from .waiting import PATIENCE, until


@dataclass(eq=False)
class Between:
    """Equals every number within the bounds, and an absent figure if `or_absent` is set."""

    low: float
    high: float = math.inf
    or_absent: bool = False

    def __eq__(self, value):
        return self.or_absent if value is None else self.low <= value <= self.high


class Scrape:
    def __init__(self, text, prefix):
        self.series = [
            (name, {f"{label}={text}" for label, text in re.findall(r'(\w+)="(.*?)"', labels)}, float(value))
            for name, labels, value in re.findall(rf"^{prefix}_(\w+)(\{{.*\}})? (\S+)$", text, re.M)
        ]

    def __getitem__(self, selector):
        """The sum of the series that match `NAME LABEL=VALUE...`, or None if there is none."""
        wanted, *filters = selector.split()
        values = [value for name, labels, value in self.series if name == wanted and labels.issuperset(filters)]
        return sum(values) if values else None


class Exporter(ReferenceServer):
    """A subclass launches the program so that it listens on `address`."""

    # The first word of every metric's name, which selectors omit.
    prefix: str
    # Matches the warnings and errors in the log.
    error_pattern = "level=(warning|error)"

    def wait_ready(self):
        def listening():
            assert self.is_running(), self.log()
            try:
                connect(self.address).close()
            except ConnectionRefusedError:
                return False
            return True

        until(listening, self.log)

    def scrape(self):
        """Keeps the page beside the log, to explain a failure."""
        try:
            with urlopen(f"http://{self.address}/metrics", timeout=PATIENCE) as page:
                text = page.read().decode()
        except HTTPError as error:
            raise AssertionError(f"{error}: {error.read().decode()}") from None
        (self.directory / "metrics").write_text(text)
        return Scrape(text, self.prefix)

    def expect(self, figures, patience=PATIENCE):
        """Waits until one scrape has all figures, which are given by selector."""
        wrong = []

        def agrees():
            scrape = self.scrape()
            wrong[:] = [
                f"{key} is {scrape[key]}, not {value}" for key, value in figures.items() if value != scrape[key]
            ]
            return not wrong

        until(agrees, lambda: "\n".join(wrong), patience)

    def errors(self):
        return [line for line in self.log().splitlines() if re.search(self.error_pattern, line)]
