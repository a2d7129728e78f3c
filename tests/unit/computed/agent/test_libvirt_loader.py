"""Tests of the errors for a missing or unusable libvirt binding."""

from __future__ import annotations

from pathlib import Path

import pytest

from computed.agent import libvirt_loader
from core.errors import Unavailable


@pytest.mark.parametrize(
    ("file", "message"),
    [
        ("other.py", "apt-get install python3-libvirt"),
        ("libvirtmod.cpython-39-riscv64-linux-gnu.so", "cpython-39-riscv64.*this Python needs"),
    ],
)
def test_error_names_the_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str, message: str
) -> None:
    (tmp_path / file).touch()
    monkeypatch.setattr(libvirt_loader, "DEBIAN_PACKAGES_DIR", tmp_path)
    with pytest.raises(Unavailable, match=message):
        libvirt_loader._load_from_debian("libvirtmod")
