"""What tests of the store's reads and writes share."""

from __future__ import annotations

import pytest

from store import hedged_read


@pytest.fixture
def patient_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests that count reads: none is asked twice because the machine is busy."""
    monkeypatch.setattr(hedged_read, "HEDGE_S", 10.0)
