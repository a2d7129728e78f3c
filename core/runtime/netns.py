"""Network namespaces of a cloud: one for the host and one per network and router.

Several clouds can share a machine and their tenant networks may overlap, so no part of the data
plane is in the machine's own namespace. Names start with `rs-` and eight hex digits derived from
the data directory. Deleting every namespace with that prefix removes the whole data plane.
"""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path

from core.errors import Unavailable, failure_reason
from core.installation import Installation
from core.runtime.command import run

NETNS_DIR = Path("/run/netns")  # Directory used by `ip netns`.
DIGITS = 8
TRIES = 20
RETRY_S = 0.05


def host_namespace(installation: Installation) -> str:
    """Return the name of this cloud's host namespace.

    It is also the prefix of the cloud's network and router namespaces.
    """
    digest = hashlib.sha256(bytes(installation.data)).hexdigest()
    return f"rs-{digest[:DIGITS]}"


def list_namespaces(prefix: str) -> list[str]:
    """Return the existing namespaces that are named `prefix` or `prefix-*`."""
    if not NETNS_DIR.is_dir():
        return []
    existing = (entry.name for entry in NETNS_DIR.iterdir())
    return sorted(name for name in existing if name == prefix or name.startswith(f"{prefix}-"))


async def ensure(name: str) -> None:
    """Create a namespace if it does not exist, and bring its loopback interface up.

    Raises:
        NotFound: A required command is not installed (code "NoTool").
        Unavailable: A command failed.
    """
    if not (NETNS_DIR / name).exists():
        try:
            await _run("ip", "netns", "add", name)
        except Unavailable:
            # Another process may be creating it concurrently.
            if not (NETNS_DIR / name).exists():
                raise
    for attempt in range(TRIES):
        try:
            await _run("nsenter", f"--net={NETNS_DIR / name}", "ip", "link", "set", "lo", "up")
        except Unavailable:
            if attempt == TRIES - 1:
                raise
            await asyncio.sleep(RETRY_S)
        else:
            return


async def remove(name: str) -> None:
    """Delete a namespace and everything in it, if it exists.

    Raises:
        NotFound: `ip` is not installed (code "NoTool").
        Unavailable: The command failed.
    """
    if (NETNS_DIR / name).exists():
        await _run("ip", "netns", "del", name)


async def _run(*command: str) -> None:
    result = await run(*command)
    if result.status:
        raise Unavailable(
            "Namespace", f"{' '.join(command)}: {failure_reason(result.status, result.errors)}"
        )
