"""Tests for masking secrets in stack responses."""

from __future__ import annotations

import base64
import re

import pytest

from stackd.template.masking import HIDDEN, masked

SECRET = re.compile(r"rsw1\.[\w=-]+")
ADDRESS = "http://169.254.169.254/signal/x/rsw1.c2VjcmV0"
LONG = 9 * "a line of a script\n" + f"curl {ADDRESS}\n"


def in_lines(text: str) -> str:
    """Encode text as multi-line base64, as in a MIME part."""
    return base64.encodebytes(text.encode()).decode()


@pytest.mark.parametrize(
    ("told", "shown"),
    [
        (ADDRESS, f"http://169.254.169.254/signal/x/{HIDDEN}"),
        (in_lines(LONG), f"{HIDDEN}\n"),
        (f"Content: base64\n\n{in_lines(LONG)}.end", f"Content: base64\n\n{HIDDEN}\n.end"),
        (in_lines("parts: " + in_lines(LONG)), f"{HIDDEN}\n"),
        (base64.urlsafe_b64encode(b"???>>>" + LONG.encode()).decode(), HIDDEN),
        (in_lines("nothing in here to hide"), in_lines("nothing in here to hide")),
        ("0123456789abcdef 0123456789abcdef", "0123456789abcdef 0123456789abcdef"),
        (
            [{ADDRESS: (ADDRESS, 1, None)}],
            [{ADDRESS[:32] + HIDDEN: [ADDRESS[:32] + HIDDEN, 1, None]}],
        ),
    ],
)  # fmt: skip
def test_plain_and_encoded_secrets_are_masked(told: object, shown: object) -> None:
    assert masked(told, SECRET) == shown
