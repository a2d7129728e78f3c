"""The commands of the database guide, with real clients, guests and PostgreSQL."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import tool_install
from tests.support.doc_page import run_page
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[2] / ".venv" / "database-guide"
CLIENTS = ("python-openstackclient==10.5.0", "python-troveclient==8.11.0")


def test_documented_commands_succeed(tmp_path: Path) -> None:
    tools = tool_install.environment(VENV, *CLIENTS)
    cloud = RunningCloud(tmp_path / "data")
    cloud.up(guests=True)
    try:
        cloud.command("image", "build", "postgresql")
        page = "guides/databases.md"
        run_page(page, cloud, tmp_path, more_blocks_than=10, tools=tools, timeout_s=1200)
    finally:
        cloud.end()
