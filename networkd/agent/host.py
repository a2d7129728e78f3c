"""One round of the agent: from a plan to a host that is so, and the report about it.

A namespace that was found as planned is not looked at again until its plan changes, or a full round is due. Nothing here is
kept on disk, and nothing that is kept matters: a new process finds what is there and changes what differs.
"""

from __future__ import annotations

import logging

from core.env import Env
from core.errors import RingstackError, Unavailable
from core.runtime import netns
from networkd.agent import forwarding
from networkd.agent.dnsmasq import Dnsmasqs
from networkd.agent.flows import Flows
from networkd.agent.kernel import Kernel, what
from networkd.agent.metadata import Metadata
from networkd.contract import HostReport
from networkd.plan import host_firewall, underlay
from networkd.plan.diff import NOTHING, ObservedNamespace, clashes, steps
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import MACHINE, Plan, Space, Table
from networkd.plan.step import Rules, Step

log = logging.getLogger("ringstack.network")

ROUNDS_MAX = 3


class Host:
    """What this agent is the agent of."""

    def __init__(self, env: Env, host_space: str, metadata: Metadata | None) -> None:
        self._kernel = Kernel(env)
        self._dnsmasqs = Dnsmasqs(env, host_space)
        self._metadata = metadata
        self._host_space = host_space
        self._settled: dict[str, Space] = {}
        self._seen: dict[str, ObservedNamespace] = {}
        self._ruled: dict[str, tuple[Table, ...]] = {}  # rules that were seen to be there
        self._clashes: dict[str, str] = {}  # addresses that the machine cannot have, by network
        self._flows = Flows(env)
        # networks that others' rules let out; not known before the first look, and after one that failed
        self._nat: frozenset[str] | None = None
        self.steps = 0  # done so far

    async def settle(self, plan: Plan, *, full: bool) -> dict[str, str]:
        """Make the host what the plan says; what could not be, by id."""
        if full:
            self._settled.clear()
        failed: dict[str, str] = {}
        for _ in range(ROUNDS_MAX):
            failed, done = await self._round(plan)
            if not done:
                break
        faults = plan.faults | self._clashes | failed
        faults |= await self._dnsmasqs.settle(plan.services, full=full)
        if self._metadata is not None:
            faults |= await self._metadata.settle(plan.listeners)
        if full or plan.nat != self._nat:
            faults |= await self._let_out(plan)
        self._end_flows(plan)
        await self._remove_spaces(plan)
        return faults | self._flows.faults

    async def _let_out(self, plan: Plan) -> dict[str, str]:
        """Have others' rules let through what the machine translates."""
        try:
            if plan.nat or self._nat != plan.nat:
                await forwarding.settle(host_firewall.name(self._host_space), plan.nat)
        except RingstackError as error:
            self._nat = None
            return {self._host_space: error.message}
        self._nat = plan.nat
        return {}

    def _is_ruled(self, plan: Plan, space: str) -> bool:
        """A namespace has its rules, whatever else it may lack."""
        return self._ruled.get(space) == plan.spaces[space].tables

    def _end_flows(self, plan: Plan) -> None:
        """Have connections ended that nothing allows any more, once the rules are so."""
        if self._is_ruled(plan, plan.host_space):
            self._flows.own(plan.host_space, plan.owners)
        for space, router in plan.translations.items():
            if self._is_ruled(plan, space):
                self._flows.translate(space, router, plan.holders[space])

    async def disturbed(self) -> bool:
        """Somebody else has changed something, or ended a daemon, since the last look. A few milliseconds."""
        try:
            changed = await self._kernel.changed(self._settled)
            found = await self._kernel.disturbed(self._settled.values())
        except RingstackError as error:
            log.warning(
                "it cannot be seen whether the rules are as they were made: %s", error.message
            )
            return True
        for name in found:
            log.warning(
                "%s is no longer as it was made: it is looked at again", name or "the machine"
            )
            self._settled.pop(name, None)
        for name in changed:  # guests come and go as well: most of it is no difference
            self._settled.pop(name, None)
        return bool(found or changed) or await self._dnsmasqs.disturbed()

    async def _round(self, plan: Plan) -> tuple[dict[str, str], int]:
        """Compare and change what is not settled; what failed, and how many steps there were."""
        making: list[Step] = []
        wiring: list[Step] = []
        clean: list[Space] = []
        failed: dict[str, str] = {}
        for space in plan.spaces.values():
            if self._settled.get(space.name) == space:
                continue
            try:
                seen = await self._kernel.see(space)
            except Unavailable as error:
                failed[space.owner or space.name] = error.message
                continue
            made, wired = steps(space, seen, self._host_space)
            if not any(isinstance(step, Rules) for step in made):
                self._ruled[space.name] = space.tables
            if seen is not None:
                self._seen[space.name] = seen
            if space.name == MACHINE and seen is not None:
                found = clashes(space, seen)
                self._clashes = {space.links[link].owner: why for (link, _), why in found.items()}
            if made or wired:
                # it is neither what it was nor yet what it shall be
                self._settled.pop(space.name, None)
                making += made
                wiring += wired
            else:
                clean.append(space)
        # what is settled may lose something by what is done elsewhere (an end of a pair), so this comes first
        self._settled.update({space.name: space for space in clean})
        wrong = await self._kernel.do(making)
        # without its rules nothing of a namespace is turned on
        open_spaces = {step.space for step, _ in wrong if isinstance(step, Rules)}
        if MACHINE in open_spaces:  # they say who may send into the host's tunnels
            open_spaces.add(plan.host_space)
        wrong += await self._kernel.do(one for one in wiring if one.space not in open_spaces)
        self.steps += len(making) + len(wiring)
        # of several failures of one thing the first says most
        failed |= {
            step.owner or step.space: f"{what(step)}: {error}" for step, error in wrong[::-1]
        }
        return failed, len(making) + len(wiring)

    async def _remove_spaces(self, plan: Plan) -> None:
        for name in netns.named(self._host_space):
            if name not in plan.spaces:
                self._kernel.forget(name)
                for kept in (self._settled, self._seen, self._ruled):
                    kept.pop(name, None)
                self._flows.forget(name)
                try:
                    await netns.remove(name)
                except RingstackError as error:
                    log.warning("%s could not be removed: %s", name, error.message)

    def bound_logs(self) -> None:
        """Keep what guests can make daemons write from filling the machine."""
        self._dnsmasqs.bound_logs()

    def wired(self, space: str, link: str) -> bool:
        """An interface is there and up, as far as it was seen."""
        seen = self._seen.get(space)
        return seen is not None and link in seen.links and seen.links[link].up

    async def introduction(self, ground: HostConfig) -> HostReport:
        """What others need to know of this host before it is told anything. Raises Unavailable."""
        seen = await self._kernel.see(Space(MACHINE)) or NOTHING
        mtus = underlay.mtus(ground, seen.links, seen.addresses)
        return HostReport("", ground.tunnel_address, physical=dict(ground.bridges), mtus=mtus)

    def report(self, plan: Plan, ground: HostConfig, faults: dict[str, str]) -> HostReport:
        """What there is now."""
        ports = [port for port, place in plan.ports.items() if self.wired(*place)]
        seen = self._seen.get(MACHINE, NOTHING)
        routers = [router for router, space in plan.routers.items() if space in self._seen]
        return HostReport(
            plan.version,
            ground.tunnel_address,
            tuple(ports),
            tuple(routers),
            ground.bridges,
            {key: why for key, why in faults.items() if key != MACHINE},
            mtus=underlay.mtus(ground, seen.links, seen.addresses),
        )
