"""Status, health, readiness and events during each failure of docs/operations/troubleshooting.md."""

import pytest

pytest.register_assert_rewrite("health.reports")
