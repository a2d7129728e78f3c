"""The demonstration where a part of it cannot be shown."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.cloud.init_data_dir import install
from cli.cloud.up import free_port
from cli.demo.objects import show_guests
from core.errors import Unavailable
from core.installation import Installation


def test_a_cloud_without_servers_stays(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Where it is to stay, it is said what failed and where to look; otherwise the command fails."""
    installation = Installation(tmp_path / "cloud")
    install(
        installation,
        devices=("1",),
        listen="127.0.0.1",
        object_port=free_port("127.0.0.1"),
        api_port=free_port("127.0.0.1"),  # nobody answers there
        proxy_count=1,
    )
    show_guests(installation, stay=True)
    said = capsys.readouterr().out
    assert "logs compute" in said
    assert "The rest of the cloud runs." in said
    with pytest.raises(Unavailable):
        show_guests(installation, stay=False)
