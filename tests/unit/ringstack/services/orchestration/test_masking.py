"""Tests for masking secrets in stack responses."""

from __future__ import annotations

import base64
import re

import pytest

from ringstack.services.orchestration.template.masking import HIDDEN, masked

SECRET = re.compile(r"rsw1\.[\w=-]+")
SIGNAL_URL = "http://169.254.169.254/signal/x/rsw1.c2VjcmV0"
SCRIPT = 9 * "a line of a script\n" + f"curl {SIGNAL_URL}\n"


def mime_base64(text: str) -> str:
    """Encode text as multi-line base64, as in a MIME part."""
    return base64.encodebytes(text.encode()).decode()


@pytest.mark.parametrize(
    ("told", "shown"),
    [
        (SIGNAL_URL, f"http://169.254.169.254/signal/x/{HIDDEN}"),
        (mime_base64(SCRIPT), f"{HIDDEN}\n"),
        (f"Content: base64\n\n{mime_base64(SCRIPT)}.end", f"Content: base64\n\n{HIDDEN}\n.end"),
        (mime_base64("parts: " + mime_base64(SCRIPT)), f"{HIDDEN}\n"),
        (base64.urlsafe_b64encode(b"???>>>" + SCRIPT.encode()).decode(), HIDDEN),
        (mime_base64("nothing in here to hide"), mime_base64("nothing in here to hide")),
        ("0123456789abcdef 0123456789abcdef", "0123456789abcdef 0123456789abcdef"),
        (
            [{SIGNAL_URL: (SIGNAL_URL, 1, None)}],
            [{SIGNAL_URL[:32] + HIDDEN: [SIGNAL_URL[:32] + HIDDEN, 1, None]}],
        ),
    ],
)  # fmt: skip
def test_plain_and_encoded_secrets_are_masked(told: object, shown: object) -> None:
    assert masked(told, SECRET) == shown
