"""The packages that `make setup` and the Debian package install."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from computed.agent import system_files
from ringstack.machine import compute_prerequisites

ROOT = Path(__file__).parents[4]
CONTROL = ROOT / "deploy" / "debian" / "control"


def test_setup_and_the_debian_package_install_the_same_tools(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("shutil.which", lambda _: None)
    missing = set(compute_prerequisites.missing_tool_packages())
    recommended = CONTROL.read_text().partition("Recommends:")[2].partition("Suggests:")[0]
    assert "haproxy" in missing
    assert missing <= set(re.findall(r"[\w-]+", recommended))


def test_other_processors_are_refused_without_installing(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    monkeypatch.delattr(compute_prerequisites, "install")
    reason = "servers require an x86-64 processor, not aarch64"
    assert compute_prerequisites.missing_reason() == reason
    compute_prerequisites.main()
    assert capsys.readouterr().out == f"no servers on this machine: {reason}\n"


@pytest.mark.parametrize("manager", ["apt-get", "dnf"])
def test_advice_and_the_guide_name_the_same_packages(
    monkeypatch: pytest.MonkeyPatch, manager: str
) -> None:
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("shutil.which", lambda name, **_: name if name == manager else None)
    monkeypatch.setattr("computed.agent.libvirt_loader.is_installed", lambda: False)
    monkeypatch.setattr(compute_prerequisites, "has_novnc", lambda: False)
    monkeypatch.setattr(system_files, "LIBRARY_DIRECTORIES", ())
    monkeypatch.setattr(system_files, "UEFI_BUILDS", ())
    command = compute_prerequisites.missing_reason().split("`")[1]
    guide = (ROOT / "docs/operations/install.md").read_text().replace("\\\n", "")
    assert sorted(command.split()) in [sorted(line.split()) for line in guide.splitlines()]
