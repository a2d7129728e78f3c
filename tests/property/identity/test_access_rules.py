"""Access rule matching, compared with equivalent but slower regular expressions."""

from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st

from core.auth.access_rules import WILDCARD, AccessRule, pattern_of, permits

PIECES = st.sampled_from(["a", "b", "/", "*", "**", "{x}", "ab/", "."])


@given(st.lists(PIECES, max_size=7), st.text("ab/.", max_size=9))
def test_rule_matches_same_paths_as_regular_expression(pieces: list[str], path: str) -> None:
    """`*` and `{name}` match one or more characters of a segment, and `**` anything."""
    rule = "/" + "".join(pieces)
    expression = "".join(
        ".*" if part.startswith("**") else "[^/]+" if number % 2 else re.escape(part)
        for number, part in enumerate(WILDCARD.split(rule))
    )
    expected = re.fullmatch(expression, f"/{path}") is not None
    assert pattern_of(rule).matches(f"/{path}") == expected


def test_rule_matches_service_type_aliases() -> None:
    """Users write rules with the service types that appear in catalogs."""
    for name in ("volumev3", "block-storage"):
        rules = [AccessRule(name, "GET", "/v3/**")]
        assert permits(rules, "block-storage", "GET", "/v3/volumes")
        assert not permits(rules, "compute", "GET", "/v3/volumes")
