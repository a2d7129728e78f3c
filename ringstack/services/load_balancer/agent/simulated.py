"""The load balancers of a simulated host. They carry no traffic, and every member is healthy."""

from __future__ import annotations

import asyncio
import logging

import msgspec

from core.errors import Unavailable
from core.rpc.service_client import ServiceLink
from ringstack.services.load_balancer import contract

log = logging.getLogger("ringstack.balancer")

LONG_POLL_S = 20
RETRY_S = 0.2


def status_of(balancer: contract.Balancer) -> contract.Status:
    """Return the status of a load balancer whose monitored members all respond."""
    members = (member for pool in balancer.pools if pool.monitor for member in pool.members)
    health = {m.id: contract.ONLINE if m.weight else contract.DRAINING for m in members}
    return contract.Status(balancer.version, "", health, {})


async def run_forever(link: ServiceLink, host: str) -> None:
    """Report each version of the host's load balancers as applied."""

    async def call(method: str, path: str, body: object = None) -> bytes:
        target = f"/load-balancer/host/{host}{path}"
        reply = await link.call(method, target, body, timeout_s=2 * LONG_POLL_S)
        if reply.status >= 300:
            raise Unavailable("LoadBalancer", f"the Load Balancer API returned {reply.status}")
        return reply.body

    seen, versions, statuses = "", dict[str, int](), dict[str, contract.Status]()
    while True:
        try:
            await call("POST", "", msgspec.to_builtins(contract.HostReport("", statuses)))
            body = await call("GET", f"?seen={seen}&wait_s={LONG_POLL_S}")
            state = msgspec.json.decode(body, type=contract.HostState)
            statuses = {
                key: status_of(
                    msgspec.json.decode(await call("GET", f"/{key}"), type=contract.Balancer)
                )
                for key, _ in state.balancers.items() - versions.items()
            }
            seen, versions = state.version, state.balancers
        except Unavailable as error:
            log.info("failed to exchange the load balancers: %s", error.message)
            await asyncio.sleep(RETRY_S)
