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
@pytest.mark.parametrize(
    "directory", ["lib/python3/dist-packages", "lib64/python3.9/site-packages"]
)
def test_error_names_the_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str, file: str, message: str
) -> None:
    (tmp_path / directory).mkdir(parents=True)
    (tmp_path / directory / file).touch()
    monkeypatch.setattr(libvirt_loader, "SYSTEM_PREFIX", tmp_path)
    with pytest.raises(Unavailable, match=message):
        libvirt_loader._load_from_system("libvirtmod")
