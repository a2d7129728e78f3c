"""Periodic broadcast of the claims of this host's routers (see `networkd.plan.router_claims`)."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterable
from functools import partial

from core.env import Env
from core.errors import RingstackError
from networkd.agent.api_client import ApiClient
from networkd.agent.netns import call_in_namespace
from networkd.plan.plan import Claim, Plan

CLAIM_INTERVAL_S = 4.0
# A new link can drop frames for up to a second, until the kernel has processed its carrier event.
FIRST_REPEAT_S = 0.25


class ClaimSender:
    """Sender of a claim for each router that the API has just confirmed for this host."""

    def __init__(self, env: Env, api: ApiClient) -> None:
        self._env = env
        self._api = api
        self._version = ""
        self._claims: dict[str, Claim] = {}
        self._changed = asyncio.Event()

    def follow(self, plan: Plan) -> None:
        """Adopt the claims of a plan that has been applied. New claims are sent immediately."""
        if plan.claims != self._claims:
            self._changed.set()
        self._version, self._claims = plan.version, plan.claims

    async def run_forever(self) -> None:
        """Send claims until cancelled. After a change, the interval starts short and doubles."""
        wait_s = CLAIM_INTERVAL_S
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s if self._claims else None):
                    await self._changed.wait()
            wait_s = FIRST_REPEAT_S if self._changed.is_set() else min(2 * wait_s, CLAIM_INTERVAL_S)
            self._changed.clear()
            if claims := await self._confirmed_claims():
                await self._env.offload(partial(_send_all, claims))

    async def _confirmed_claims(self) -> list[Claim]:
        version, claims = self._version, self._claims
        if not claims:
            return []
        try:
            async with asyncio.timeout(CLAIM_INTERVAL_S):
                state = await self._api.poll_desired_state(version, wait_s=0)
        except (RingstackError, TimeoutError):
            return []  # The agent's main loop logs the outage.
        if state.version == version:
            return list(claims.values())
        return [claims[router.id] for router in state.routers if router.id in claims]


def _send_all(claims: Iterable[Claim]) -> None:
    for claim in claims:
        with contextlib.suppress(OSError):  # The router is down, or has just been removed.
            call_in_namespace(claim.space, partial(_send, claim))


def _send(claim: Claim) -> None:
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
        sender.bind((claim.link, 0))
        sender.send(claim.frame)
