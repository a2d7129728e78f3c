"""Users of all services while the processes of a real cloud die: `ringstack check plane`."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.postgres import PostgresServer

MINUTES = os.environ.get("RINGSTACK_PLANE_MINUTES", "10")


def check(*options: str) -> None:
    command = [sys.executable, "-m", "cli.main", "check", "plane", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith("verdict: valid\n")


@pytest.mark.long
def test_what_was_answered_is_so_while_processes_die() -> None:
    """A few seconds of it."""
    check("--minutes", "0.3", "--every", "3")


@pytest.mark.long
def test_for_long() -> None:
    """One API process, on SQLite."""
    check("--minutes", MINUTES)


@pytest.mark.long
def test_with_two_api_processes_of_which_one_freezes(postgres: PostgresServer) -> None:
    """On one PostgreSQL, with clocks that differ by a minute."""
    check("--minutes", MINUTES, "--database", postgres.new_database())
