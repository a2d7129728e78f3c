"""Access rules against regular expressions, which say the same and take too long."""

from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st

from core.auth.access_rules import WILD, AccessRule, pattern_of, permits

PIECES = st.sampled_from(["a", "b", "/", "*", "**", "{x}", "ab/", "."])


@given(st.lists(PIECES, max_size=7), st.text("ab/.", max_size=9))
def test_a_rule_covers_what_its_expression_matches(pieces: list[str], path: str) -> None:
    """Literals as they are, `*` and names at least one character of one segment, `**` anything."""
    rule = "/" + "".join(pieces)
    expression = "".join(
        ".*" if part.startswith("**") else "[^/]+" if number % 2 else re.escape(part)
        for number, part in enumerate(WILD.split(rule))
    )
    wanted = re.fullmatch(expression, f"/{path}") is not None
    assert pattern_of(rule).fits(f"/{path}") == wanted


def test_a_service_has_several_names() -> None:
    """Rules are written with those that stand in catalogs."""
    for name in ("volumev3", "block-storage"):
        rules = [AccessRule(name, "GET", "/v3/**")]
        assert permits(rules, "block-storage", "GET", "/v3/volumes")
        assert not permits(rules, "compute", "GET", "/v3/volumes")
