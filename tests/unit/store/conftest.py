"""Shared fixtures for the store's read and write tests."""

from __future__ import annotations

import pytest

from store.blob import hedged_read
from store.register import batched_read


@pytest.fixture
def patient_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Delay hedged reads, so that a busy machine does not distort read counts."""
    monkeypatch.setattr(hedged_read, "HEDGE_S", 10.0)
    monkeypatch.setattr(batched_read, "HEDGE_S", 10.0)
