"""Brokers, client processes and a raw protocol client for the tests."""

import pytest

pytest.register_assert_rewrite("support.brokers", "support.clients", "support.wire")
