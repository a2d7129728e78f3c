"""The wheels, and installations of them that an unprivileged user can run."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.packages import SOURCE
from tests.support.tool_install import run


@pytest.fixture(scope="session")
def public() -> Iterator[Path]:
    """A directory that every user can read and write."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o1777)
        yield Path(directory)


@pytest.fixture(scope="session")
def wheel(public: Path) -> Path:
    run(SOURCE / "deploy/build_wheels.sh", sys.executable, public)
    return next(public.glob("ringstack-*.whl"))
