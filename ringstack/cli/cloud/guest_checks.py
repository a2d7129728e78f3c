"""The check of `ringstack doctor` for hung guests, and for guests that run as root."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator

from computed.contract import HostProblems
from computed.hostsync.agent_client import AgentClient
from core.env import Env
from core.errors import Corrupt, RingstackError
from core.installation import Installation
from core.rpc.mtls import Trust
from ringstack.apid.operate.health_checks import RESPONSE_TIMEOUT_S, Finding
from ringstack.apid.services import runs_guests


async def check_guests(env: Env, installation: Installation) -> list[Finding]:
    """Query the compute agent of every node, and return findings for the problems of its guests."""
    config, client = installation.config(), AgentClient(env, installation)
    hosts = [config.node] if runs_guests(config.without) else []
    if config.cluster_listen is not None:
        with contextlib.suppress(Corrupt):  # The check of the nodes reports a damaged list.
            members = Trust(installation.identity).membership().members
            hosts += [member.name for member in members if member.name != config.node]

    async def check(host: str) -> list[Finding]:
        try:
            return list(guest_findings(host, await client.problems(host, RESPONSE_TIMEOUT_S)))
        except RingstackError:  # The node runs no guests, or another check reports that it is down.
            return []

    return [
        finding for findings in await asyncio.gather(*map(check, hosts)) for finding in findings
    ]


def guest_findings(host: str, problems: HostProblems) -> Iterator[Finding]:
    """Yield the findings for the problems of one host. Pure."""
    for server_id in problems.hung:
        text = (
            f"its QEMU process on {host} does not respond; to restart it, run `openstack server "
            f"reboot --hard {server_id}`"
        )
        yield Finding(f"server {server_id}", False, text)
    if problems.run_as_root:
        text = (
            "an earlier release has started these servers, so their QEMU runs as root until they "
            f"are hard-rebooted or migrated: {', '.join(problems.run_as_root)}"
        )
        yield Finding(f"servers on {host}", True, text, note=True)
