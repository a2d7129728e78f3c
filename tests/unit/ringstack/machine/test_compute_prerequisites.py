"""The packages that `make setup` and the Debian package install."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ringstack.machine import compute_prerequisites

CONTROL = Path(__file__).parents[4] / "deploy" / "debian" / "control"


def test_setup_and_the_debian_package_install_the_same_tools(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("shutil.which", lambda _: None)
    missing = set(compute_prerequisites.missing_tool_packages())
    recommended = CONTROL.read_text().partition("Recommends:")[2].partition("Suggests:")[0]
    assert "haproxy" in missing
    assert missing <= set(re.findall(r"[\w-]+", recommended))
