"""The source, the copier, and a Kafka client for both sides."""

import pytest

pytest.register_assert_rewrite("harness.endpoint", "harness.migration", "harness.topics")
