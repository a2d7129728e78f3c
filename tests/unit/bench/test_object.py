from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from bench.command import CHOICES, PEER_NAMES, bench
from bench.object import OPERATIONS, SIZES, rotated
from bench.peers.s3 import PEERS
from bench.target import target_of_endpoint
from ringstack.cli.main import main
from ringstack.object_client.connection import Failed


@pytest.mark.parametrize(
    "arguments",
    [
        ["object", "--api", "ftp"],
        ["object", "--operations", ""],
        ["object", "--data", "/nowhere", "--own"],
        ["object", "--peer", "ceph"],
        ["object", "--svg", "/nowhere/chart.svg"],
        ["object", "--delay-ms", "1"],
        ["object", "--nodes", "3", "--api", "swift"],
        ["object", "--nodes", "3", "--peer-swift"],
        ["mixed", "--data", "/nowhere", "--own"],
    ],
)
def test_invalid_arguments_are_rejected(arguments):
    """The command prints its usage before starting anything."""
    result = CliRunner().invoke(bench, arguments)
    assert result.exit_code == 2
    assert "Usage" in result.output


def test_stopped_cloud_error_suggests_ringstack_up(tmp_path):
    result = CliRunner().invoke(main, ["bench", "object", "--data", str(tmp_path / "none")])
    assert result.exit_code == 1
    assert "ringstack up" in result.output


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("sizes", [("4k",), ("4k", "64k", "1m")])
def test_both_apis_are_measured_on_a_temporary_cloud(tmp_path, sizes):
    """Every case completes operations without errors, and the cloud is then removed."""
    arguments = ["bench", "object", "--seconds", "0.2", "--rounds", "1", "--json"]
    arguments += ["--sizes", ",".join(sizes), "--objects", "500"]
    result = CliRunner().invoke(main, [*arguments, "--scratch", str(tmp_path)])
    assert result.exit_code == 0, result.output
    report = json.loads(result.output)
    assert len(report["figures"]) == 2 * (4 * len(sizes) * 2 + 3 + 3 + 10)
    assert report["errors"] == {}
    for figure in report["figures"]:
        assert figure["operations"] > 0
        assert figure["server_cpu_ms_per_operation"] >= 0
        assert 0 < figure["p50_ms"] <= figure["p99_ms"]
    assert report["memory_bytes"]["ringstack s3"] > 1 << 26
    assert list(tmp_path.iterdir()) == []


def test_cli_choices_match_benchmark_constants():
    """The lists are duplicated so that `--help` needs no heavy imports."""
    assert CHOICES["operations"] == OPERATIONS
    assert CHOICES["sizes"] == tuple(SIZES)
    assert tuple(PEERS) == PEER_NAMES


def test_every_target_starts_a_round_in_turn():
    orders = ["".join(rotated(list("abc"), number)) for number in range(4)]
    assert orders == ["abc", "bca", "cab", "abc"]


def test_missing_peer_error_names_its_conda_package(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    result = CliRunner().invoke(main, ["bench", "object", "--peer", "minio"])
    assert result.exit_code == 1
    assert "conda-forge minio-server" in result.output


def test_peer_without_credentials_is_rejected():
    """The error names the missing environment variable."""
    with pytest.raises(Failed, match="PEER_SECRET_ACCESS_KEY"):
        target_of_endpoint("http://127.0.0.1:1", [], {"PEER_ACCESS_KEY_ID": "a"})
