"""Reads a broker's metrics."""

import re
from urllib.request import Request, urlopen

from support.waiting import PATIENCE


def metric(nodes, name):
    """The sum of the metric's series on these nodes."""
    total = 0
    for node in nodes:
        request = Request(f"{node.url}/metrics", headers={"Authorization": f"Bearer {node.key}"})
        with urlopen(request, None, PATIENCE) as page:
            total += sum(map(int, re.findall(rf"^{name}(?:\{{.*\}})? (\d+)$", page.read().decode(), re.M)))
    return total
