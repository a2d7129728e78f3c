"""Sandbox for commands that process untrusted input.

All such processes are started here.

A sandboxed command has no network, sees no other process, runs as the unprivileged user 65534 and
has only two environment variables. Its memory, CPU time, file size and run time are limited. Files
are passed only as open descriptors, so a path in the input leads nowhere. Without root, the
command keeps the cloud's user, so Landlock denies it that user's files (see `landlock`).

If the kernel denies namespaces or Landlock, they are omitted. The resource limits always apply.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import shutil
import signal
import sys
from collections.abc import Sequence
from typing import NamedTuple

from core.errors import NotFound, Unavailable
from core.runtime import landlock

OUTPUT_BYTES_MAX = 64 << 10
NOBODY = 65_534
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}


class ResourceLimits(NamedTuple):
    """Resource limits of a sandboxed command.

    Wall-clock and CPU time are in seconds; memory and per-file size are in bytes.
    """

    wall_s: float
    cpu_s: int
    memory_bytes: int
    file_bytes: int


class Outcome(NamedTuple):
    """Exit status and truncated output of a sandboxed command.

    The status is negative if a signal killed the command, and None on timeout.
    """

    status: int | None
    output: str


def find_tool(tool: str) -> str:
    """Return the path of a system command, or raise NotFound("NoTool")."""
    path = shutil.which(tool, path=ENVIRONMENT["PATH"])
    if path is None:
        raise NotFound("NoTool", f"{tool} is not installed")
    return path


NAMESPACES = ("--net", "--ipc", "--pid", "--fork", "--kill-child")


@functools.cache
def namespace_prefix(*, root: bool) -> tuple[str, ...]:
    """Return the `unshare` command prefix, or () if the kernel denies namespaces."""
    command = (find_tool("unshare"), *(() if root else ("--user",)), *NAMESPACES)
    status = os.spawnv(os.P_WAIT, command[0], [*command, "true"])  # noqa: S606 - deliberately no shell
    return command if status == 0 else ()


def sandbox_prefix(
    resource_limits: ResourceLimits, files: Sequence[int] = (), *, root: bool
) -> list[str]:
    """Return the command prefix that runs a command in the sandbox, with the open `files`."""
    limits = [
        find_tool("prlimit"),
        f"--as={resource_limits.memory_bytes}",
        f"--cpu={resource_limits.cpu_s}",
        f"--fsize={resource_limits.file_bytes}",
        "--nofile=64",
        "--core=0",
        "--",
    ]
    if not root:
        launcher = [sys.executable, "-I", "-S", landlock.__file__, ",".join(map(str, files))]
        return [*namespace_prefix(root=root), *launcher, *limits]
    drop_privileges = [
        find_tool("setpriv"),
        f"--reuid={NOBODY}",
        f"--regid={NOBODY}",
        "--clear-groups",
    ]
    drop_capabilities = ["--no-new-privs", "--bounding-set=-all", "--inh-caps=-all"]
    return [*namespace_prefix(root=root), *drop_privileges, *drop_capabilities, *limits]


async def run(
    command: Sequence[str], files: Sequence[int], resource_limits: ResourceLimits
) -> Outcome:
    """Run a command in the sandbox.

    The command inherits the descriptors in `files` under the same numbers.

    Raises:
        NotFound: A required command is not installed (code "NoTool").
        Unavailable: The process cannot be started.
    """
    full = [
        *sandbox_prefix(resource_limits, files, root=os.geteuid() == 0),
        find_tool(command[0]),
        *command[1:],
    ]
    try:
        process = await asyncio.create_subprocess_exec(
            *full,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            pass_fds=tuple(files),
            env=ENVIRONMENT,
            cwd="/",
            start_new_session=True,
        )
    except OSError as error:
        raise Unavailable("NoProcess", f"{command[0]} cannot be started: {error}") from None
    try:
        async with asyncio.timeout(resource_limits.wall_s):
            output = await _read(process)
            status: int | None = await process.wait()
    except TimeoutError:
        output, status = "", None
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
    return Outcome(status, output)


async def _read(process: asyncio.subprocess.Process) -> str:
    assert process.stdout is not None
    output = b""
    while chunk := await process.stdout.read(OUTPUT_BYTES_MAX):
        output = (output + chunk)[:OUTPUT_BYTES_MAX]
    return output.decode("utf-8", "replace").strip()
