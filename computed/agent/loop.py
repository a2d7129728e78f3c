"""Main loop of the compute agent: fetch desired state, observe, act and report.

The steps for one server run sequentially, and different servers run concurrently. A failed step is
retried with backoff, and its error is included in every report until it succeeds.

The only durable state is the record of completed commands, because a command must not run twice.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol

import msgspec

from computed.agent import reconcile
from computed.agent.migrations import Migrations
from computed.agent.nvram import NvramStore
from computed.contract import (
    ABSENT,
    CRASHED,
    STOPPED,
    DesiredHostState,
    HostReport,
    Hypervisor,
    Observed,
)
from core.errors import RingstackError, Unavailable, describe
from core.real import write_durably

log = logging.getLogger("ringstack.compute")

LONG_POLL_S = 20.0
OBSERVE_EVERY_S = 1.0  # Poll interval for unannounced changes, such as a guest powering itself off.
HEARTBEAT_S = 5.0
# libvirt lists no guests while it kills a hung one. The heartbeat continues for this long.
OBSERVE_DELAY_S_MAX = 60.0
# The first retries are quick, because the network agent may still be creating the guest's
# interface.
RETRY_S = (0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)
OFFLINE_RETRY_S = 0.5
SHUTDOWN_RETRY_S = 10.0  # Nova's `shutdown_retry_interval`.
# Minimum intervals between restarts of a guest that keeps crashing.
RESTART_BACKOFF_S = (0.0, 5.0, 20.0, 60.0, 300.0)
STABLE_UPTIME_S = 600.0  # A guest that has run this long resets its restart backoff.
BOOT_S = 10.0  # How long a booting guest keeps an emulated CPU busy.


class ComputeApi(Protocol):
    """The Compute API operations that the agent uses."""

    async def poll_desired_state(self, last_version: str, wait_s: float) -> DesiredHostState:
        """Return this host's desired state once its version changes, or after `wait_s`.

        Raises:
            Unavailable: The API is unreachable.
        """
        ...

    async def report(self, report: HostReport) -> None:
        """Send the host's observed state, or raise Unavailable."""
        ...


class CommandLog:
    """Durable record of the last completed command of each server.

    If the file cannot be written, for example on a full disk, the agent still manages its guests.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.done: dict[str, int] = {}
        if path.exists():
            self.done = msgspec.json.decode(path.read_bytes(), type=dict[str, int])
        self._stored = dict(self.done)  # The contents last written to the file.
        self._last_error = ""

    def record_completed(self, server_id: str, command: int) -> None:
        """Record a command as completed. Call this before reporting it."""
        if command > self.done.get(server_id, 0):
            self.done[server_id] = command
            self.store()

    def retain_only(self, server_ids: set[str]) -> None:
        """Delete the records of all servers except `server_ids`."""
        for server_id in self.done.keys() - server_ids:
            del self.done[server_id]
        self.store()

    def store(self) -> None:
        """Write the records to the file if they have changed."""
        if self.done == self._stored:
            return
        try:
            write_durably(self._path, msgspec.json.encode(self.done))
        except OSError as error:
            # Log each error only once, because logs also need disk space.
            if self._last_error != (fault := str(error)):
                log.error("could not write %s: %s", self._path, fault)
            self._last_error = fault
        else:
            self._stored, self._last_error = dict(self.done), ""


class _Fault(msgspec.Struct):
    """The error of a server's last failed step, and the time of the next retry."""

    reason: str
    attempts: int = 0
    after_s: float = 0.0


class _Restart(msgspec.Struct):
    """The latest automatic restart of a crashed guest.

    `count` is the number of consecutive restarts. `before` is the previous record, which is
    restored if this restart fails.
    """

    at_s: float
    count: int
    before: _Restart | None


class Agent:
    """The compute agent of one host.

    Call `run_forever` to run it until cancelled.

    `boots_max` limits concurrent boots when all guests restart, such as after a power cut, and None
    means no limit. Under emulation, guests that boot together take twice as long. `nvram` stores
    the guests' UEFI variables. `fenced_ids` returns the IDs of the attachments whose volumes
    another host has taken over.
    """

    def __init__(
        self,
        host: str,
        hypervisor: Hypervisor,
        api: ComputeApi,
        commands: CommandLog,
        *,
        boots_max: int | None = None,
        nvram: NvramStore | None = None,
        fenced_ids: Callable[[], frozenset[str]] = frozenset,
    ) -> None:
        self._hypervisor = hypervisor
        self._api = api
        self._commands = commands
        self._boots_max = boots_max
        self._nvram = nvram
        self._fenced_ids = fenced_ids
        self._power_actions = {
            reconcile.START: hypervisor.start,
            reconcile.STOP: hypervisor.stop,
            reconcile.PAUSE: hypervisor.pause,
            reconcile.SUSPEND: hypervisor.suspend,
        }
        self._desired = DesiredHostState("", host)
        self._stopped_ids: set[str] = set()  # IDs of the servers whose desired state is stopped.
        self._has_desired_state = False  # True once a desired state has been received.
        self._woken = asyncio.Event()
        self.migrations = Migrations(hypervisor, nvram, self._woken.set)
        self._step_tasks: dict[str, asyncio.Task[None]] = {}
        self._fence_tasks: dict[str, asyncio.Task[None]] = {}
        self._faults: dict[str, _Fault] = {}
        self._restarts: dict[str, _Restart] = {}
        # The times of the first shutdown request and of the next one, by server ID.
        self._shutdown_requested_s: dict[str, tuple[float, float]] = {}
        self._last_report: HostReport | None = None
        self._last_report_s = 0.0
        self._observed: dict[str, Observed] = {}

    @property
    def observed(self) -> Mapping[str, Observed]:
        """The guest states from the last reconcile pass."""
        return self._observed

    async def run_forever(self) -> None:
        """Poll the desired state and reconcile until cancelled.

        Steps that have already started run to completion.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._poll_desired_state_forever())
            group.create_task(self._reconcile_forever())

    async def _poll_desired_state_forever(self) -> None:
        while True:
            try:
                desired = await self._api.poll_desired_state(self._desired.version, LONG_POLL_S)
            except RingstackError as error:
                log.info(
                    "could not fetch the desired state from the Compute API: %s", error.message
                )
                await asyncio.sleep(OFFLINE_RETRY_S)
                continue
            if desired.version != self._desired.version or not self._has_desired_state:
                self._desired, self._has_desired_state = desired, True
                self._stopped_ids = {
                    server.server_id for server in desired.servers if server.power == STOPPED
                }
                desired_ids = {server.server_id for server in desired.servers}
                self._commands.retain_only(desired_ids | self._observed.keys())
                self._woken.set()

    async def _reconcile_forever(self) -> None:
        while True:
            self._woken.clear()
            try:
                await self.reconcile_once()
            except RingstackError as error:
                log.warning("a hypervisor or API call failed: %s", error.message)
                await asyncio.sleep(OFFLINE_RETRY_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._next_pass_delay_s()):
                    await self._woken.wait()

    def _next_pass_delay_s(self) -> float:
        now_s = asyncio.get_running_loop().time()
        next_retry_s = min(
            (fault.after_s for fault in self._faults.values()), default=now_s + OBSERVE_EVERY_S
        )
        return min(OBSERVE_EVERY_S, max(0.02, next_retry_s - now_s))

    async def reconcile_once(self) -> None:
        """Run one reconcile pass: observe, start the needed steps and report changes."""
        version, busy = self._desired.version, set(self._step_tasks)
        # A migration that ends during the observation may make it outdated.
        migrating_ids = set(self.migrations.server_ids)
        self._observed = await self._observe()
        self._commands.store()
        self._stop_fenced_guests()
        if self._has_desired_state:  # Take no action before the first desired state has arrived.
            self.migrations.reconcile(self._desired, self._step_tasks.keys())
            busy |= migrating_ids - {
                server.server_id for server in self._desired.servers if server.migration
            }
            if not migrating_ids.issubset(self.migrations.server_ids):
                self._woken.set()
            steps = reconcile.plan_steps(self._desired, self._observed, self._commands.done)
            self._start_steps([step for step in steps if step.server_id not in migrating_ids])
        await self._send_report(version, busy | self._step_tasks.keys())

    async def _observe(self) -> dict[str, Observed]:
        """Observe the guests. If that is slow, repeat the last report as a heartbeat."""
        heartbeat = asyncio.create_task(self._repeat_last_report())
        try:
            return await self._hypervisor.observe()
        finally:
            heartbeat.cancel()

    async def _repeat_last_report(self) -> None:
        for _ in range(int(OBSERVE_DELAY_S_MAX / HEARTBEAT_S)):
            await asyncio.sleep(HEARTBEAT_S)
            if self._last_report is not None:
                await self._deliver(self._last_report)

    def _stop_fenced_guests(self) -> None:
        """Power off the guests that now run on another host. This does not need the API."""
        fenced_ids = self._fenced_ids() if self._observed else frozenset()
        if not fenced_ids:
            return
        for server_id in reconcile.fenced_guests(self._desired, self._observed, fenced_ids):
            if server_id not in self._fence_tasks:
                self._fence_tasks[server_id] = asyncio.create_task(self._stop_fenced(server_id))

    async def _stop_fenced(self, server_id: str) -> None:
        log.warning("stopping server %s, because its volume was fenced", server_id)
        try:
            await self._hypervisor.stop(server_id)
        except RingstackError as error:
            log.warning("could not stop server %s, will retry: %s", server_id, error.message)
        finally:
            del self._fence_tasks[server_id]

    def _start_steps(self, pending_steps: list[reconcile.Step]) -> None:
        now_s = asyncio.get_running_loop().time()
        plans: dict[str, list[reconcile.Step]] = {}
        for step in pending_steps:
            plans.setdefault(step.server_id, []).append(step)
        shutting_down = {
            step.server_id for step in pending_steps if step.verb == reconcile.SHUTDOWN
        }
        # The guest is off, or no longer needs to shut down.
        for server_id in self._shutdown_requested_s.keys() - shutting_down:
            del self._shutdown_requested_s[server_id]
        for server_id in self._restarts.keys() - self._observed.keys():
            del self._restarts[server_id]
        for server_id in self._faults.keys() - plans.keys() - self._step_tasks.keys():
            del self._faults[server_id]
        for server_id, plan in plans.items():
            fault = self._faults.get(server_id)
            if server_id in self._step_tasks or (fault is not None and fault.after_s > now_s):
                continue
            if not self._is_restart(server_id, plan) or self._try_record_restart(server_id, now_s):
                task = asyncio.create_task(self._run_steps(server_id, plan))
                self._step_tasks[server_id] = task

    def _is_restart(self, server_id: str, plan: list[reconcile.Step]) -> bool:
        """Return True if the plan restarts a crashed guest without an explicit command."""
        guest = self._observed.get(server_id)
        starts = any(step.verb == reconcile.START and not step.command for step in plan)
        return guest is not None and guest.power == CRASHED and starts

    def _try_record_restart(self, server_id: str, now_s: float) -> bool:
        """Record the restart of a crashed guest and return True, if it may restart now.

        Return False if its backoff delay has not passed, or too many other guests are booting.
        """
        booting = sum(now_s - restart.at_s < BOOT_S for restart in self._restarts.values())
        if self._boots_max is not None and booting >= self._boots_max:
            return False
        last, count = self._restarts.get(server_id), 0
        if last is not None and now_s - last.at_s <= STABLE_UPTIME_S:
            count, last.before = last.count, None
            if now_s - last.at_s < RESTART_BACKOFF_S[min(count, len(RESTART_BACKOFF_S) - 1)]:
                return False
        self._restarts[server_id] = _Restart(now_s, count + 1, last)
        log.warning("server %s stopped unexpectedly; restarting it", server_id)
        return True

    def _undo_restart(self, server_id: str) -> None:
        """Undo the record of a restart that failed, for example because of missing disks.

        The guest never ran, so the attempt does not count as another crash.
        """
        last = self._restarts.pop(server_id, None)
        if last is not None and last.before is not None:
            self._restarts[server_id] = last.before

    async def _run_steps(self, server_id: str, plan: list[reconcile.Step]) -> None:
        loop = asyncio.get_running_loop()
        try:
            for step in plan:
                await self._run_step(step)
                if step.command:
                    self._commands.record_completed(server_id, step.command)
        except Exception as error:
            if not isinstance(error, (RingstackError, OSError)):
                log.exception("a step for server %s failed", server_id)
            reason = error.message if isinstance(error, RingstackError) else describe(error)
            fault = self._faults.setdefault(server_id, _Fault(reason))
            fault.reason = reason
            fault.after_s = loop.time() + RETRY_S[min(fault.attempts, len(RETRY_S) - 1)]
            fault.attempts += 1
            log.info("server %s: %s (attempt %d)", server_id, reason, fault.attempts)
            if self._is_restart(server_id, plan):
                self._undo_restart(server_id)
        else:
            self._faults.pop(server_id, None)
        finally:
            self._step_tasks.pop(server_id, None)
            self._woken.set()

    async def _run_step(self, step: reconcile.Step) -> None:
        """Run one step on the hypervisor."""
        server_id, hypervisor = step.server_id, self._hypervisor
        match step.verb:
            case reconcile.DEFINE if step.domain is not None:
                if self._nvram is not None and step.domain.firmware:
                    await self._nvram.download(server_id)
                await hypervisor.define(step.domain)
            case reconcile.DESTROY:
                if self._nvram is not None:
                    await self._nvram.upload(server_id)
                await hypervisor.destroy(server_id)
            case reconcile.ATTACH_DISK if step.disk is not None:
                await hypervisor.attach_disk(server_id, step.disk)
            case reconcile.RESIZE_DISK if step.disk is not None:
                await hypervisor.resize_disk(server_id, step.disk)
            case reconcile.DETACH_DISK:
                await hypervisor.detach_disk(server_id, step.name)
            case reconcile.ATTACH_INTERFACE if step.interface is not None:
                await hypervisor.attach_interface(server_id, step.interface)
            case reconcile.DETACH_INTERFACE:
                await hypervisor.detach_interface(server_id, step.name)
            case reconcile.RESUME if step.domain is not None:
                await hypervisor.resume(server_id, step.domain.disks)
            case reconcile.SHUTDOWN:
                await self._shut_down(server_id, step.stop_s)
            case reconcile.DONE:
                return
            case verb:
                await self._power_actions[verb](server_id)

    async def _shut_down(self, server_id: str, stop_s: int) -> None:
        """Request a shutdown, and power the guest off after `stop_s` seconds.

        The request is repeated, because a guest that is still booting ignores the power button.
        """
        loop, times = asyncio.get_running_loop(), self._shutdown_requested_s
        now_s = loop.time()
        if server_id not in times:
            times[server_id] = now_s, now_s + SHUTDOWN_RETRY_S  # Even if the request fails.
            await self._hypervisor.shutdown(server_id)
            # Restart the timer, because the call may have waited a minute for the guest agent.
            # Such a slow call is repeated later, so that it does not delay the power-off.
            duration_s = loop.time() - now_s
            times[server_id] = loop.time(), loop.time() + duration_s + SHUTDOWN_RETRY_S
        elif now_s - times[server_id][0] >= stop_s:
            await self._hypervisor.stop(server_id)
        elif now_s >= times[server_id][1]:
            times[server_id] = times[server_id][0], now_s + SHUTDOWN_RETRY_S
            try:
                await self._hypervisor.shutdown(server_id)
            except RingstackError as error:  # libvirt returns an error for an exiting guest.
                log.info("could not repeat the shutdown request for %s: %s", server_id, error)
        else:
            await asyncio.sleep(min(OBSERVE_EVERY_S, 0.2))

    async def _send_report(self, version: str, busy: set[str]) -> None:
        now_s = asyncio.get_running_loop().time()
        server_ids = {*self._observed, *self._faults, *self.migrations.server_ids}
        report = HostReport(
            version,
            await self._hypervisor.capacity(),
            tuple(self._with_command_and_fault(server_id) for server_id in sorted(server_ids)),
            tuple(sorted(busy)),
        )
        if report != self._last_report or now_s - self._last_report_s >= HEARTBEAT_S:
            self._last_report = None  # The API may store this report even if the call fails.
            await self._deliver(report)

    async def _deliver(self, report: HostReport) -> None:
        now_s = asyncio.get_running_loop().time()
        try:
            await self._api.report(report)
        except Unavailable as error:
            log.info("could not send the report to the Compute API: %s", error.message)
            return
        self._last_report, self._last_report_s = report, now_s

    def _with_command_and_fault(self, server_id: str) -> Observed:
        """Return a server's observed state with its last completed command and its fault."""
        fault = self._faults.get(server_id)
        guest = self._observed.get(server_id) or Observed(server_id, ABSENT)
        if (
            guest.power == CRASHED and server_id in self._stopped_ids
        ):  # A crashed guest whose desired state is stopped is reported as stopped.
            guest = msgspec.structs.replace(guest, power=STOPPED)
        return msgspec.structs.replace(
            guest,
            command_done=max(guest.command_done, self._commands.done.get(server_id, 0)),
            fault="" if fault is None else fault.reason,
            migration=self.migrations.report(server_id),
        )
