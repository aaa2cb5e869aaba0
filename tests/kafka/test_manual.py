"""The manual's table of API versions is what a broker advertises."""

from generated import check_table
from kafka.protocol.api_key import ApiKey

from support.wire import Wire


def test_the_manual_lists_every_api_version(wire: Wire) -> None:
    rows = sorted(
        (ApiKey(key).name, str(api.min_version), str(api.max_version)) for key, api in wire.advertised.items()
    )
    check_table("docs/reference/kafka.md", "API versions", ["API", "Lowest version", "Highest version"], rows)
