"""`ringstack check plane`: clients of all services while real processes are killed."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.servers.postgres import PostgresServer

MINUTES = os.environ.get("RINGSTACK_PLANE_MINUTES", "10")


def run_plane_check(*options: str) -> None:
    command = [sys.executable, "-m", "ringstack.cli.main", "check", "plane", *options]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stdout.endswith("verdict: valid\n")


@pytest.mark.long
def test_acknowledged_operations_hold_while_processes_die() -> None:
    """This is a short run of a few seconds."""
    run_plane_check("--minutes", "0.3", "--every", "3")


@pytest.mark.long
def test_long_run_with_one_api_process() -> None:
    """The API process uses SQLite."""
    run_plane_check("--minutes", MINUTES)


@pytest.mark.long
def test_two_api_processes_while_one_freezes(postgres: PostgresServer) -> None:
    """They share one PostgreSQL database, and their clocks differ by a minute."""
    run_plane_check("--minutes", MINUTES, "--database", postgres.new_database())
