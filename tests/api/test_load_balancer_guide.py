"""The commands of the load balancer guide, with real clients, guests and HAProxy."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import tool_install
from tests.support.doc_page import run_page
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[2] / ".venv" / "load-balancer-guide"
CLIENTS = (
    *("python-openstackclient==10.5.0", "python-octaviaclient==3.15.0"),
    "python-barbicanclient==7.6.0",
)


def test_documented_commands_succeed(tmp_path: Path) -> None:
    tools = tool_install.environment(VENV, *CLIENTS)
    cloud = RunningCloud(tmp_path / "data")
    cloud.up(guests=True)
    try:
        run_page("guides/load-balancers.md", cloud, tmp_path, more_blocks_than=6, tools=tools)
    finally:
        cloud.end()
