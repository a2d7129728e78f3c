"""Tests that a failing command prints a reason even if its error has no message."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from core.errors import Unavailable, describe
from core.http.client import Client
from ringstack.cli.demo.server import ServerDemo
from ringstack.cli.main import LazyGroup


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("exit 255", "no error output (exit status 255)"),
        ("kill -9 $$", "no error output (killed by signal 9)"),
        (
            'case " $* " in *" -q "*) ;; *) echo Connection timed out >&2 ;; esac; exit 255',
            "Connection timed out (exit status 255)",
        ),
    ],
)
def test_the_demo_reports_why_ssh_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, reason: str
) -> None:
    (tmp_path / "ssh").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    unused: Any = None
    with pytest.raises(Unavailable) as raised:
        asyncio.run(ServerDemo(unused, unused, tmp_path)._ssh("ls"))
    assert raised.value.message.endswith(f": {reason}")


def test_an_api_timeout_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    async def never_connect(*_arguments: Any, **_options: Any) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(asyncio, "open_connection", never_connect)
    with pytest.raises(Unavailable, match="does not respond: timed out"):
        asyncio.run(Client("http://192.0.2.1").call("GET", "/", timeout_s=0))


def test_an_uncaught_timeout_is_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    @click.command()
    def status() -> None:
        raise TimeoutError

    monkeypatch.setattr(LazyGroup, "get_command", lambda *_: status)
    result = CliRunner().invoke(LazyGroup(), ["status"])
    assert (result.exit_code, result.output) == (1, "Error: `ringstack status` failed: timed out\n")


def test_an_exception_without_text_is_described_by_its_type() -> None:
    assert describe(ConnectionResetError()) == "ConnectionResetError"
    assert describe(OSError("disk full")) == "disk full"
