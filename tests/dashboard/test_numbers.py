"""Tests of numeric form fields with input of any length."""

from __future__ import annotations

import pytest

from core.errors import Refused
from ringstack.dashboard.pages.network import security_groups
from ringstack.dashboard.pages.storage import lifecycle

LONG_NUMBER = "9" * 5000


def test_extremely_long_number_is_rejected() -> None:
    """Python's `int` raises for such input, which would cause an internal error page."""
    form = {
        "below": "",
        "days": LONG_NUMBER,
        "old_days": LONG_NUMBER,
        "newest": "",
        "uploads": LONG_NUMBER,
    }
    assert lifecycle.cli_configuration([], form) == ""
    with pytest.raises(Refused, match="positive integer"):
        lifecycle.new_rule(form)
    form = {"kind": "", "protocol": "tcp", "port": LONG_NUMBER, "source": "all", "range": ""}
    with pytest.raises(Refused, match="number"):
        security_groups.rule_from_form(form, "g")
