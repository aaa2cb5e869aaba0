"""Caches, Redis clients and a reference server for the tests. Brokers come from the Kafka suite's `support`."""

import pytest

pytest.register_assert_rewrite("harness.caches", "harness.clients", "harness.migrations", "harness.resp")
