"""Fixtures for the EC2 API. Each test has its own harness."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.services.ec2_client import ec2_client
from tests.support.services.orchestration_harness import OrchestrationHarness
from tests.unit.ringstack.services.orchestration.conftest import identity

__all__ = ["identity"]


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[OrchestrationHarness]:
    harness = OrchestrationHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture
def ec2(harness: OrchestrationHarness) -> Any:
    """Return a botocore client of the project `demo`."""
    return ec2_client(harness)
