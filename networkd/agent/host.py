"""The agent's reconcile pass, which applies a plan to a host and builds a report.

A namespace that matches its plan is not inspected again until the plan changes or a full pass is
due. No state is stored on disk, and the in-memory state is only a cache. A new process observes the
host and changes the differences.
"""

from __future__ import annotations

import logging

from core.env import Env
from core.errors import RingstackError, Unavailable
from core.runtime import netns
from networkd.agent import forwarding
from networkd.agent.dnsmasq import Dnsmasqs
from networkd.agent.flows import ConntrackCleaner
from networkd.agent.kernel import Kernel, describe_step
from networkd.agent.metadata import MetadataProxy
from networkd.contract import HostReport
from networkd.plan import host_firewall, underlay
from networkd.plan.diff import EMPTY_NAMESPACE, ObservedNamespace, address_conflicts, steps
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import MACHINE, Namespace, Plan, Table
from networkd.plan.step import Rules, Step

log = logging.getLogger("ringstack.network")

PASSES_MAX = 3


class Host:
    """Reconciler of one host's network state."""

    def __init__(self, env: Env, host_space: str, metadata: MetadataProxy | None) -> None:
        self._kernel = Kernel(env)
        self._dnsmasqs = Dnsmasqs(env, host_space)
        self._metadata = metadata
        self._host_space = host_space
        self._converged: dict[str, Namespace] = {}
        self._observed: dict[str, ObservedNamespace] = {}
        # Rules observed to be loaded, by namespace.
        self._loaded_rules: dict[str, tuple[Table, ...]] = {}
        self._address_conflicts: dict[
            str, str
        ] = {}  # Address conflicts on the machine, by network.
        self._flows = ConntrackCleaner(env)
        # Networks with accept rules in other firewalls' forward chains. None before the first pass
        # and after a failure.
        self._nat: frozenset[str] | None = None
        self.steps = 0  # Number of steps executed so far.

    async def reconcile(self, plan: Plan, *, full: bool) -> dict[str, str]:
        """Apply a plan to the host and return the errors by object ID."""
        if full:
            self._converged.clear()
        failed: dict[str, str] = {}
        for _ in range(PASSES_MAX):
            failed, step_count = await self._reconcile_once(plan)
            if not step_count:
                break
        faults = plan.faults | self._address_conflicts | failed
        faults |= await self._dnsmasqs.reconcile(plan.services, full=full)
        if self._metadata is not None:
            faults |= await self._metadata.reconcile(plan.listeners)
        if full or plan.nat != self._nat:
            faults |= await self._allow_egress(plan)
        self._delete_stale_flows(plan)
        await self._remove_namespaces(plan)
        return faults | self._flows.faults

    async def _allow_egress(self, plan: Plan) -> dict[str, str]:
        """Add rules so that other firewalls, such as Docker's, forward the guests' NAT traffic.

        Return the error by namespace name, or an empty dict on success.
        """
        try:
            if plan.nat or self._nat != plan.nat:
                await forwarding.reconcile(host_firewall.name(self._host_space), plan.nat)
        except RingstackError as error:
            self._nat = None
            return {self._host_space: error.message}
        self._nat = plan.nat
        return {}

    def _has_rules_loaded(self, plan: Plan, space: str) -> bool:
        """Return True if a namespace has its planned rules, even if other parts are missing."""
        return self._loaded_rules.get(space) == plan.spaces[space].tables

    def _delete_stale_flows(self, plan: Plan) -> None:
        """Delete the connections that are no longer allowed, once the rules are loaded."""
        if self._has_rules_loaded(plan, plan.host_space):
            self._flows.set_ports(plan.host_space, plan.owners)
        for space, router in plan.translations.items():
            if self._has_rules_loaded(plan, space):
                self._flows.set_translations(space, router, plan.holders[space])

    async def has_drifted(self) -> bool:
        """Return True if the kernel state changed or a daemon exited since the last check.

        The check takes a few milliseconds.
        """
        try:
            changed = await self._kernel.changed_namespaces(self._converged)
            modified = await self._kernel.drifted_namespaces(self._converged.values())
        except RingstackError as error:
            log.warning("failed to check the firewall rules for drift: %s", error.message)
            return True
        for name in modified:
            log.warning(
                "%s no longer matches the applied configuration: reconciling", name or "the machine"
            )
            self._converged.pop(name, None)
        # Guests starting and stopping also cause changes, so most of these need no repair.
        for name in changed:
            self._converged.pop(name, None)
        return bool(modified or changed) or await self._dnsmasqs.has_drifted()

    async def _reconcile_once(self, plan: Plan) -> tuple[dict[str, str], int]:
        """Reconcile the unconverged namespaces once. Return the errors and the step count."""
        creation_steps: list[Step] = []
        wiring_steps: list[Step] = []
        converged: list[Namespace] = []
        failed: dict[str, str] = {}
        for space in plan.spaces.values():
            if self._converged.get(space.name) == space:
                continue
            try:
                observed = await self._kernel.observe(space)
            except Unavailable as error:
                failed[space.owner or space.name] = error.message
                continue
            created, wired = steps(space, observed, self._host_space)
            if not any(isinstance(step, Rules) for step in created):
                self._loaded_rules[space.name] = space.tables
            if observed is not None:
                self._observed[space.name] = observed
            if space.name == MACHINE and observed is not None:
                conflicts = address_conflicts(space, observed)
                self._address_conflicts = {
                    space.links[link].owner: reason for (link, _), reason in conflicts.items()
                }
            if created or wired:
                # The namespace now matches neither its old plan nor its new one.
                self._converged.pop(space.name, None)
                creation_steps += created
                wiring_steps += wired
            else:
                converged.append(space)
        # Record these before executing steps. A step in another namespace can remove an interface
        # here, such as one end of a veth pair.
        self._converged.update({space.name: space for space in converged})
        failures = await self._kernel.execute(creation_steps)
        # Enable nothing in a namespace whose rules failed to load.
        unprotected = {step.space for step, _ in failures if isinstance(step, Rules)}
        # The machine's rules control which senders may use the host's tunnels.
        if MACHINE in unprotected:
            unprotected.add(plan.host_space)
        failures += await self._kernel.execute(
            step for step in wiring_steps if step.space not in unprotected
        )
        self.steps += len(creation_steps) + len(wiring_steps)
        # If an object has several failures, keep the first, which is the most informative.
        failed |= {
            step.owner or step.space: f"{describe_step(step)}: {error}"
            for step, error in failures[::-1]
        }
        return failed, len(creation_steps) + len(wiring_steps)

    async def _remove_namespaces(self, plan: Plan) -> None:
        for name in netns.list_namespaces(self._host_space):
            if name not in plan.spaces:
                self._kernel.discard_namespace(name)
                for by_namespace in (self._converged, self._observed, self._loaded_rules):
                    by_namespace.pop(name, None)
                self._flows.discard_namespace(name)
                try:
                    await netns.remove(name)
                except RingstackError as error:
                    log.warning("%s could not be removed: %s", name, error.message)

    def truncate_logs(self) -> None:
        """Limit the size of daemon logs, so that guests cannot fill the machine."""
        self._dnsmasqs.truncate_logs()

    def is_wired(self, space: str, link: str) -> bool:
        """Return True if an interface existed and was up when last observed."""
        observed = self._observed.get(space)
        return observed is not None and link in observed.links and observed.links[link].up

    async def initial_report(self, host_config: HostConfig) -> HostReport:
        """Return the host's initial report, sent before it receives any desired state.

        Raises:
            Unavailable: The machine's namespace cannot be read.
        """
        observed = await self._kernel.observe(Namespace(MACHINE)) or EMPTY_NAMESPACE
        mtus = underlay.mtus(host_config, observed.links, observed.addresses)
        return HostReport(
            "", host_config.tunnel_address, physical=dict(host_config.bridges), mtus=mtus
        )

    def report(self, plan: Plan, host_config: HostConfig, faults: dict[str, str]) -> HostReport:
        """Return a report of the host's observed state."""
        ports = [port for port, location in plan.ports.items() if self.is_wired(*location)]
        observed = self._observed.get(MACHINE, EMPTY_NAMESPACE)
        routers = [router for router, space in plan.routers.items() if space in self._observed]
        return HostReport(
            plan.version,
            host_config.tunnel_address,
            tuple(ports),
            tuple(routers),
            host_config.bridges,
            {key: reason for key, reason in faults.items() if key != MACHINE},
            mtus=underlay.mtus(host_config, observed.links, observed.addresses),
        )
