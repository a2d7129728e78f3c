"""Figures and addresses on pages."""

from __future__ import annotations

import subprocess
from urllib.parse import unquote

import pytest

from dashboard.render import is_harmless, moment, shell, size
from dashboard.request_context import reason_of, sent


@pytest.mark.parametrize(
    ("count", "shown"),
    [(0, "0 B"), (999, "999 B"), (2_100, "2.10 KB"), (999_600, "1.00 MB"), (612_345_678, "612 MB")],
)
def test_sizes_have_three_figures(count: int, shown: str) -> None:
    assert size(count) == shown


def test_times() -> None:
    assert moment("2026-11-02T18:44:02.123456") == "2 Nov 2026 18:44 UTC"


@pytest.mark.parametrize(
    "name", ["a b", "'; touch x; '", "\x03\ntouch x\n", "\x1b[201~\rx\\'", "\u202etxt.exe", "é$(x)"]
)
def test_names_in_commands(name: str) -> None:
    """A shell gets them back, and a terminal sees nothing on the way that it would act on."""
    word = shell(name)
    assert word.isprintable()
    done = subprocess.run(["bash", "-c", f"printf %s {word}"], capture_output=True, check=True)
    assert done.stdout.decode() == name


def test_names_that_programs_would_obey() -> None:
    """`swift download BUCKET --os-auth-url=…` would tell somebody else the password."""
    assert not is_harmless("--os-auth-url=http://evil.example")
    assert not is_harmless("a/../../.bashrc")
    assert is_harmless("a/..b/-c")


def test_names_in_forms() -> None:
    assert unquote(sent("100%0A\r\n é")) == "100%0A\r\n é"


def test_what_services_say() -> None:
    """Each wraps its reason in its own way."""
    assert reason_of({"error": {"code": 403, "message": "no"}}) == "no"
    assert reason_of({"message": "no", "code": "415 Unsupported"}) == "no"
    assert reason_of({"status": "error", "error": "no"}) == "no"
    assert reason_of({"error_message": {"faultstring": "no", "debuginfo": None}}) == "no"
    assert reason_of({"code": 400, "description": {"cause": "a", "reason": "no"}}) == "no"
    assert [reason_of(one) for one in (None, [], {}, {"error": 1}, {"a": {}})] == [""] * 5
