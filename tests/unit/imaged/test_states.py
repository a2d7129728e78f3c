"""Tests that no image state is a dead end."""

from __future__ import annotations

import pytest

from core.api.fault import Fault
from imaged import states


def test_every_state_can_be_left_except_deleted() -> None:
    """An image can be deleted from any other state."""
    for status, next_states in states.TRANSITIONS.items():
        assert (states.DELETED in next_states) is (status != states.DELETED)
        for target in states.TRANSITIONS:
            if target in next_states:
                states.check_transition(status, target)
            else:
                with pytest.raises(Fault):
                    states.check_transition(status, target)
