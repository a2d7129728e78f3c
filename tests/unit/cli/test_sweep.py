"""Tests of the help and the errors of `ringstack sweep`."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner

from cli.main import main


def test_sweep_is_listed_and_has_help() -> None:
    assert "sweep" in CliRunner().invoke(main, ["--help"]).stdout
    assert "two" in CliRunner().invoke(main, ["sweep", "--help"]).stdout


def test_sweep_without_a_cloud_fails(tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["sweep", "--data", str(tmp_path)])
    assert result.exit_code == 1
    assert "there is no cloud" in result.output
