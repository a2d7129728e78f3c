"""Tests of how sizes, times, names and errors are formatted on pages."""

from __future__ import annotations

import subprocess
from urllib.parse import unquote

import pytest

from ringstack.dashboard.render import is_harmless, moment, shell, size
from ringstack.dashboard.request_context import encode_form_name, error_message_of


@pytest.mark.parametrize(
    ("count", "shown"),
    [(0, "0 B"), (999, "999 B"), (2_100, "2.10 KB"), (999_600, "1.00 MB"), (612_345_678, "612 MB")],
)
def test_sizes_have_three_significant_digits(count: int, shown: str) -> None:
    assert size(count) == shown


def test_time_formatting() -> None:
    assert moment("2026-11-02T18:44:02.123456") == "2 Nov 2026 18:44 UTC"


@pytest.mark.parametrize(
    "name", ["a b", "'; touch x; '", "\x03\ntouch x\n", "\x1b[201~\rx\\'", "\u202etxt.exe", "é$(x)"]
)
def test_names_are_quoted_safely_in_commands(name: str) -> None:
    """A shell recovers the exact name, and the text contains no terminal control codes."""
    word = shell(name)
    assert word.isprintable()
    result = subprocess.run(["bash", "-c", f"printf %s {word}"], capture_output=True, check=True)
    assert result.stdout.decode() == name


def test_option_like_and_traversal_names_are_unsafe() -> None:
    """`swift download BUCKET --os-auth-url=…` would send the password to an attacker."""
    assert not is_harmless("--os-auth-url=http://evil.example")
    assert not is_harmless("a/../../.bashrc")
    assert is_harmless("a/..b/-c")


def test_names_round_trip_through_forms() -> None:
    assert unquote(encode_form_name("100%0A\r\n é")) == "100%0A\r\n é"


def test_reason_is_extracted_from_each_error_format() -> None:
    """Each service wraps its error message differently."""
    assert error_message_of({"error": {"code": 403, "message": "no"}}) == "no"
    assert error_message_of({"message": "no", "code": "415 Unsupported"}) == "no"
    assert error_message_of({"status": "error", "error": "no"}) == "no"
    assert error_message_of({"error_message": {"faultstring": "no", "debuginfo": None}}) == "no"
    assert error_message_of({"code": 400, "description": {"cause": "a", "reason": "no"}}) == "no"
    assert [error_message_of(body) for body in (None, [], {}, {"error": 1}, {"a": {}})] == [""] * 5
