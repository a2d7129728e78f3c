"""Setup for all unit tests."""

from __future__ import annotations

from collections.abc import Iterator
from unittest import mock

import pytest

from authd.identity import password


@pytest.fixture(scope="module", autouse=True)
def _cheap_password_hashes() -> Iterator[None]:
    """Lower argon2's cost. The security tests and clouds of real processes keep the default."""
    with mock.patch.object(password, "MEMORY_KIB", password.MEMORY_KIB // 16):
        yield
