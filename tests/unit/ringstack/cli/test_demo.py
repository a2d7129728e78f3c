"""Tests of the demo when part of it fails."""

from __future__ import annotations

from pathlib import Path

import pytest

from core.errors import Unavailable
from core.installation import Installation
from ringstack.cli.demo.objects import run_guest_demo
from ringstack.machine.init_data_dir import install
from ringstack.machine.ports import free_port


def test_guest_demo_failure_keeps_cloud_running_with_stay(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """With `stay`, the failure and the log to check are printed; otherwise it raises."""
    installation = Installation(tmp_path / "cloud")
    install(
        installation,
        devices=("1",),
        listen="127.0.0.1",
        object_port=free_port("127.0.0.1"),
        api_port=free_port("127.0.0.1"),  # Nothing listens on this port.
        proxy_count=1,
    )
    run_guest_demo(installation, stay=True)
    output = capsys.readouterr().out
    assert "logs compute" in output
    assert "The other services are running." in output
    with pytest.raises(Unavailable):
        run_guest_demo(installation, stay=False)
