"""Tests of the generated credentials of a new cloud."""

from __future__ import annotations

from core.auth.random_secret import random_secret
from ringstack.machine.init_data_dir import new_secrets


def test_no_secret_starts_with_a_dash() -> None:
    """One random secret in 64 starts with a dash and would be parsed as an option."""
    samples = [new_secrets() for _ in range(2000)]
    first_characters = {
        word[0] for sample in samples for word in (sample.key, sample.demo_key, sample.secret_key)
    }
    assert "-" not in first_characters


def test_secret_starting_with_a_dash_is_regenerated() -> None:
    draws = iter((b"\xf8\0\0\0", b"\0\0\0\0"))
    assert random_secret(lambda _: next(draws), 4) == "AAAAAA"
