"""Tests of running system commands: output, exit status and timeouts."""

from __future__ import annotations

import pytest

from core.errors import NotFound, Unavailable
from core.runtime import command


async def run_async(
    *arguments: str, data: bytes = b"", timeout_s: float = 10.0
) -> command.CommandResult:
    return await command.run(*arguments, data=data, timeout_s=timeout_s)


def run(*arguments: str, data: bytes = b"", timeout_s: float = 10.0) -> command.CommandResult:
    import asyncio

    return asyncio.run(run_async(*arguments, data=data, timeout_s=timeout_s))


def test_command_receives_input_and_returns_output() -> None:
    """The status, standard output and standard error are returned separately."""
    assert run("cat", data=b"hello") == (0, b"hello", "")
    result = run("sh", "-c", "echo no >&2; exit 3")
    assert (result.status, result.errors) == (3, "no")


def test_missing_or_hanging_command_raises_an_error() -> None:
    """Each error has a message that an operator can act on."""
    with pytest.raises(NotFound, match="not installed"):
        run("no-such-tool-at-all")
    with pytest.raises(Unavailable, match="did not finish"):
        run("sleep", "60", timeout_s=0.05)
