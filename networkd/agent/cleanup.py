"""Removal of all of a cloud's network state from this machine.

This covers the dnsmasq processes with their files, and the namespaces with their contents. Run
`python -m networkd.agent.cleanup --data DIR`, or call `remove_all` when shutting the cloud down
permanently. The agent must have stopped. Guests that still run in the host's namespace keep it
alive, unnamed, until they exit.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import socket
from collections.abc import Callable, Coroutine
from pathlib import Path

from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.real import RealEnv
from core.runtime import command, netns
from networkd.agent import forwarding
from networkd.agent.dnsmasq import Dnsmasqs
from networkd.plan import host_firewall
from networkd.plan.names import cloud_suffix


async def remove_all(env: Env, host: str) -> list[str]:
    """Remove all network state of a host and return a message for each failure."""
    await Dnsmasqs(env, host).stop_all()
    failed = []
    for name in reversed(netns.list_namespaces(host)):
        try:
            await netns.remove(name)
        except RingstackError as error:
            failed.append(error.message)
    for device in machine_links(host):
        result = await command.run("ip", "link", "delete", device)
        if result.status and device in machine_links(host):
            failed.append(f"{device}: {result.errors}")
    table = f"table {host_firewall.FAMILY} {host_firewall.name(host)}"
    if shutil.which("nft", path=command.PATH):  # Without nft, the table was never created.
        try:
            await forwarding.reconcile(host_firewall.name(host), ())
        except RingstackError as error:
            failed.append(error.message)
        removal = f"{table}\ndelete {table}\n"
        result = await command.run("nft", "-f", "-", data=removal.encode())
        if result.status:
            failed.append(f"{table}: {result.errors}")
    return failed


def machine_links(host: str) -> list[str]:
    """Return the names of this cloud's veths to physical networks in the root network namespace.

    Deleting the peer's namespace does not remove them while a process holds that namespace open.
    """
    return [name for _, name in socket.if_nameindex() if name.startswith(f"rs{cloud_suffix(host)}")]


def main(remove: Callable[[Env, str], Coroutine[None, None, list[str]]] = remove_all) -> None:
    """Parse arguments and clean up."""
    parser = argparse.ArgumentParser(prog="networkd.agent.cleanup")
    parser.add_argument("--data", type=Path, required=True)
    arguments = parser.parse_args()
    failed = asyncio.run(remove(RealEnv(), netns.host_namespace(Installation(arguments.data))))
    if failed:
        raise SystemExit("\n".join(failed))


if __name__ == "__main__":
    main()
