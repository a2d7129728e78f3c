"""The credentials of a new cloud."""

from __future__ import annotations

from cli.install import new_secrets


def test_none_is_taken_for_an_option() -> None:
    """By chance alone one in 64 would begin with a dash."""
    several = [new_secrets() for _ in range(2000)]
    firsts = {word[0] for one in several for word in (one.key, one.demo_key, one.secret_key)}
    assert "-" not in firsts
