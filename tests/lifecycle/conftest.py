"""Detailed assertion messages for the scenario and the workloads, which are not test modules."""

import pytest

pytest.register_assert_rewrite(
    "tests.lifecycle.node",
    "tests.lifecycle.scenario",
    "tests.lifecycle.encryption_checks",
    "tests.lifecycle.tenant",
    "tests.lifecycle.workloads",
)
