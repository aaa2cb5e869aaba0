"""Brokers, an HTTP client and an identity provider for the tests."""

import pytest

pytest.register_assert_rewrite("support.api", "support.broker")
