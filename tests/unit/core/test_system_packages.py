"""Advice on installing system packages."""

from __future__ import annotations

from pathlib import Path

import pytest

from core.runtime import system_packages


@pytest.mark.parametrize(
    ("manager", "advice"),
    [
        ("apt-get", "sudo apt-get install etcd-client etcd-server haproxy "),
        ("dnf", "`sudo dnf install etcd haproxy`"),
        ("pacman", "equivalent of the Debian packages etcd-client etcd-server haproxy"),
    ],
)
def test_advice_matches_the_package_manager(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, manager: str, advice: str
) -> None:
    (tmp_path / manager).touch(0o755)
    monkeypatch.setattr(system_packages, "PATH", str(tmp_path))
    assert advice in system_packages.install_advice("haproxy", "etcd-server", "etcd-client")
