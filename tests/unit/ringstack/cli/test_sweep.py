"""Tests of the help and the errors of `ringstack sweep`."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from click.testing import CliRunner

from core.installation import Installation
from ringstack.cli.cluster import sweep
from ringstack.cli.main import main
from tests.support.local_cluster import LocalCluster


def test_sweep_is_listed_and_has_help() -> None:
    assert "sweep" in CliRunner().invoke(main, ["--help"]).stdout
    assert "two" in CliRunner().invoke(main, ["sweep", "--help"]).stdout


def test_sweep_without_a_cloud_fails(tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["sweep", "--data", str(tmp_path)])
    assert result.exit_code == 1
    assert "there is no cloud" in result.output


def test_tombstones_can_be_reclaimed_without_a_blob_pass(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            monkeypatch.setattr(sweep, "connect", lambda *_, **__: local.cluster)
            result = await sweep._sweep(Installation(tmp_path), only_tombstones=True)
            assert result == ((0, True), None)
            assert local.servers[0].devices[0].generation.number == 0

    asyncio.run(scenario())
