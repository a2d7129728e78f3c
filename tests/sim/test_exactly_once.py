"""Scripted histories for exactly-once changes and blobs shared by two records.

Each history runs with all rules enabled, and again with one rule disabled, which must produce a
wrong read.
"""

from __future__ import annotations

import pytest

from tests.sim.exactly_once_histories import BODY, HISTORIES
from tests.unit.store.cloud import on_cloud


@pytest.mark.parametrize("mutant", sorted(HISTORIES))
def test_history_passes_unless_its_rule_is_disabled(mutant: str) -> None:
    assert on_cloud(HISTORIES[mutant]) == BODY
    assert on_cloud(HISTORIES[mutant], broken=frozenset({mutant})) != BODY
