"""A raw AMQP client, generated sequences and load for the tests. Brokers come from the Kafka suite's `support`."""

import pytest

pytest.register_assert_rewrite("harness.peer", "harness.churn")
