"""The credentials of a new cloud."""

from __future__ import annotations

from cli.cloud.init_data_dir import new_secrets
from core.auth.random_secret import secret_word


def test_none_is_taken_for_an_option() -> None:
    """By chance alone one in 64 would begin with a dash."""
    several = [new_secrets() for _ in range(2000)]
    firsts = {word[0] for one in several for word in (one.key, one.demo_key, one.secret_key)}
    assert "-" not in firsts


def test_a_word_that_begins_with_a_dash_is_drawn_again() -> None:
    draws = iter((b"\xf8\0\0\0", b"\0\0\0\0"))
    assert secret_word(lambda _: next(draws), 4) == "AAAAAA"
