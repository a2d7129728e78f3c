"""Setup for the simulation tests."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def _no_log_capture() -> Iterator[None]:
    """Disable logging, because pytest keeps each record until the end of the test.

    A record's exception references the whole simulated cluster. A test with many seeds would keep
    gigabytes alive, and the garbage collection after each seed would traverse them.
    """
    logging.disable()
    yield
    logging.disable(logging.NOTSET)
