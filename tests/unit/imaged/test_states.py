"""Tests that no image state is a dead end."""

from __future__ import annotations

import pytest

from core.api.fault import Fault
from imaged import states


def test_every_state_can_be_left_except_deleted() -> None:
    """An image can be deleted from any other state."""
    for status, followers in states.TRANSITIONS.items():
        assert (states.DELETED in followers) is (status != states.DELETED)
        for to in states.TRANSITIONS:
            if to in followers:
                states.check_transition(status, to)
            else:
                with pytest.raises(Fault):
                    states.check_transition(status, to)
