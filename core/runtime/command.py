"""Runner for trusted system commands that captures exit status and output.

No shell is involved.

Use `core.runtime.sandbox` for commands that process untrusted input.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Mapping
from typing import NamedTuple

from core.errors import NotFound, Unavailable

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TIMEOUT_S = 30.0


class CommandResult(NamedTuple):
    """Exit status, standard output and standard error of a command."""

    status: int
    output: bytes
    errors: str


async def run(
    *command: str,
    data: bytes = b"",
    timeout_s: float = TIMEOUT_S,
    environment: Mapping[str, str] | None = None,
) -> CommandResult:
    """Run a command with `data` on standard input and wait for it to exit.

    `environment` adds variables to a minimal environment.

    Raises:
        NotFound: The command is not installed (code "NoTool").
        Unavailable: The command cannot be started or exceeds `timeout_s`.
    """
    try:
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.PIPE if data else asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={"PATH": PATH, "LC_ALL": "C", "HOME": "/", **(environment or {})},
            start_new_session=True,
        )
    except FileNotFoundError:
        raise NotFound("NoTool", f"{command[0]} is not installed") from None
    except OSError as error:
        raise Unavailable("NoProcess", f"{command[0]} cannot be started: {error}") from None
    try:
        async with asyncio.timeout(timeout_s):
            output, errors = await process.communicate(data or None)
    except TimeoutError:
        raise Unavailable("Slow", f"{command[0]} did not finish within {timeout_s:g} s") from None
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, 9)
            await process.wait()
    assert process.returncode is not None
    return CommandResult(process.returncode, output, errors.decode("utf-8", "replace").strip())
