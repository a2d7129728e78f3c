"""The agent's main loop: fetch the desired state, apply it and report the result.

One task long-polls the API, and another reconciles. A reconcile pass runs immediately for each new
state, soon after an external change to rules, settings or daemons, and at every full-pass interval.
Failures are retried with backoff. A report is sent after each pass, and as a heartbeat in between.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from core.env import Env
from core.errors import NotFound, RingstackError
from core.notifier import Notifier
from core.observability.metric_catalog import NETWORK_FAULTS, NETWORK_STEPS, Sample
from core.rpc.service_client import ServiceLink
from core.runtime.malloc_tuning import trim_heap
from networkd.agent.api_client import ApiClient
from networkd.agent.claim_sender import ClaimSender
from networkd.agent.host import Host
from networkd.agent.state_file import StateFile
from networkd.agent.watch import LinkWatcher
from networkd.contract import HostReport, HostState, Network, Router
from networkd.plan.host_config import HostConfig
from networkd.plan.metadata_ports import MetadataPorts
from networkd.plan.plan import Plan
from networkd.plan.state import plan

log = logging.getLogger("ringstack.network")

HEARTBEAT_S = 4.0  # Heartbeat interval. A host counts as dead after 15 s.
FULL_PASS_S = 60.0
DRIFT_CHECK_S = 5.0  # Interval between checks for external changes.
RETRY_S, RETRY_MAX_S = 0.2, 5.0


def release_memory() -> None:
    """Return freed memory to the system.

    The kernel's replies are large and are discarded after each pass.
    """
    gc.collect()
    trim_heap()


class AgentContext(NamedTuple):
    """The parts of the agent that an extension uses. It may export metrics in `samples`."""

    env: Env
    api: ServiceLink
    host: str
    host_space: str
    loop: Loop
    samples: list[Sample]


class Loop:
    """The main loop of one host's agent."""

    def __init__(
        self,
        env: Env,
        api: ApiClient,
        host: Host,
        host_config: HostConfig,
        state_file: StateFile,
        samples: list[Sample],
        refresh_config: Callable[[HostConfig], HostConfig],
    ) -> None:
        self._env = env
        self._api = api
        self._host = host
        self._host_config = host_config
        self._state_file = state_file
        self._samples = samples  # Exported metrics.
        self._refresh_config = refresh_config  # Returns the refreshed host configuration.
        self._changed = asyncio.Event()
        self.claims = ClaimSender(env, api)
        self.state: HostState | None = None
        self.metadata_ports = MetadataPorts(HostState("", ""))
        self.faults: dict[str, str] = {}
        self.applied: Plan | None = None  # The plan of the last completed pass.
        self.reconciled = Notifier()  # Woken after each such pass.
        self._report: HostReport | None = None
        self._logged_faults: dict[str, str] = {}
        self._planned_resources: dict[str, Network | Router] = {}  # As of the last plan.
        self._watch = LinkWatcher(env, host_config.host_space, self.on_interface_removed)
        # Planned interfaces of the host's namespace.
        self._planned_links: frozenset[str] = frozenset()
        self._drifted = False

    def on_interface_removed(self, name: str) -> None:
        """Trigger a full pass if the removed interface is part of the plan."""
        if name in self._planned_links:
            self._drifted = True
            self._changed.set()

    def owner(self, network: str, address: str) -> str | None:
        """Return the ID of the port that has an address in a network, or None."""
        return self.metadata_ports.owner(network, address)

    async def poll_forever(self) -> None:
        """Poll the API for new desired states, forever."""
        delay_s = RETRY_S
        while True:
            try:
                state = await self._api.poll_desired_state(self.state.version if self.state else "")
            except NotFound:
                await self._register()
                await asyncio.sleep(RETRY_S)
                continue
            except RingstackError as error:
                log.warning("failed to fetch the desired network state: %s", error.message)
                await asyncio.sleep(delay_s * (1 + self._env.random()))
                delay_s = min(delay_s * 2, RETRY_MAX_S)
                continue
            delay_s = RETRY_S
            if self.state is None or state.version != self.state.version:
                self.state = self._state_file.merge_retained(state)
                self._changed.set()

    async def _register(self) -> None:
        """Register this host with the API by sending its first report."""
        with contextlib.suppress(RingstackError):
            await self._api.report(await self._host.initial_report(self._host_config))

    async def reconcile_forever(self) -> None:
        """Run reconcile passes, forever."""
        loop = asyncio.get_running_loop()
        delay_s = RETRY_S
        full_at = loop.time()
        while True:
            if self.state is None:
                await self._changed.wait()
            full = self._drifted or loop.time() >= full_at
            self._drifted = False
            if full:
                full_at = loop.time() + FULL_PASS_S
                self._host_config = self._refresh_config(self._host_config)
            self._changed.clear()
            await self._reconcile_once(full=full)
            if full:
                release_memory()
            self._samples[:] = (
                NETWORK_FAULTS.sample(len(self.faults)),
                NETWORK_STEPS.sample(self._host.steps),
            )
            failing = bool(self.faults)
            wait_s = delay_s if failing else full_at - loop.time()
            delay_s = min(delay_s * 2, FULL_PASS_S) if failing else RETRY_S
            if await self._wait_for_work(wait_s):
                delay_s = RETRY_S

    async def _wait_for_work(self, wait_s: float) -> bool:
        """Wait up to `wait_s` seconds for work.

        Return True if a notification arrived, or False after a timeout or a change found by
        polling.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + wait_s
        while not self._changed.is_set():
            remaining_s = end - loop.time()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(min(remaining_s, DRIFT_CHECK_S), 0.0)):
                    await self._changed.wait()
            if not self._changed.is_set() and (
                remaining_s <= DRIFT_CHECK_S or await self._host.has_drifted()
            ):
                return False
        return True

    async def _reconcile_once(self, *, full: bool) -> None:
        state = self.state
        assert state is not None
        try:
            host_plan = plan(state, self._host_config, self._planned_resources)
            self._planned_resources = host_plan.resources
            self.metadata_ports = MetadataPorts(state)
            self._planned_links = frozenset(host_plan.spaces[host_plan.host_space].links)
            self.faults = await self._host.reconcile(host_plan, full=full)
            self.claims.follow(host_plan)
            self.applied = host_plan
            self.reconciled.wake()
            await self._watch.ensure()
        except RingstackError as error:
            self.faults = {self._host_config.host_space: error.message}
            log.error("failed to configure the networks: %s", error.message)
            return
        # Keep the loop running, because the next state may succeed.
        except Exception as error:
            self.faults = {self._host_config.host_space: f"{type(error).__name__}: {error}"}
            log.exception("failed to configure the networks")
            return
        for key in sorted(self.faults.keys() - self._logged_faults.keys()):
            log.warning("%s: %s", key, self.faults[key])
        self._logged_faults = dict(self.faults)
        report = self._host.report(host_plan, self._host_config, self.faults)
        all_ports = (port for network in state.networks for port in network.ports)
        report = msgspec.structs.replace(
            report,
            retained=self._state_file.retained,
            migrating_ports={port.id: port.migrating_to for port in all_ports if port.migrating_to},
        )
        if report != self._report:
            self._report = report
            await self._send_report()

    async def _send_report(self) -> None:
        if self._report is not None:
            # The next heartbeat resends the report.
            with contextlib.suppress(RingstackError):
                await self._api.report(self._report)

    async def heartbeat_forever(self) -> None:
        """Send heartbeats and truncate oversized dnsmasq logs, forever."""
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            self._host.truncate_logs()
            await self._send_report()
