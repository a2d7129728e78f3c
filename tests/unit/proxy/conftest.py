"""Fixtures for tests that use both APIs."""

from __future__ import annotations

import asyncio

import pytest

from tests.unit.proxy.harness import Harness


@pytest.fixture
def cloud():
    """Return a new harness with an empty bucket."""
    with asyncio.Runner() as runner:
        yield Harness(runner)
