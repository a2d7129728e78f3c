"""The life of a compute agent: hear what is wanted, look at what there is, take steps, tell.

Each server's steps are taken one after the other, those of different servers side by side; a step that fails is tried again,
more and more rarely, and its reason is part of every report until it succeeds. Nothing is kept but which orders were
carried out, durably, because an order must not be carried out twice.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

import msgspec

from computed.agent import reconcile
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

POLL_S = 20.0
LOOK_S = 1.0  # how long a change that nobody announces (a guest powers off) may go unseen
HEARTBEAT_S = 5.0
# soon at first: a guest's interface may still be being made by the network agent
RETRY_S = (0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)
OFFLINE_S = 0.5
# from one start to the next, of a machine that ends by itself each time
RESTART_S = (0.0, 5.0, 20.0, 60.0, 300.0)
LASTING_S = 600.0  # one that has run for so long has started well
BOOT_S = 10.0  # for which a guest that boots alone on an emulated processor keeps it busy


class Api(Protocol):
    """The Compute API as an agent speaks to it."""

    async def wanted(self, seen: str, wait_s: float) -> DesiredHostState:
        """What this host should have, once it differs from `seen` or the time is over. Raises Unavailable."""
        ...

    async def report(self, report: HostReport) -> None:
        """Tell. Raises Unavailable."""
        ...


class Orders:
    """Which orders were carried out, by server; a file. While it cannot be written (a full disk), guests are looked after all the same."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.done: dict[str, int] = {}
        if path.exists():
            self.done = msgspec.json.decode(path.read_bytes(), type=dict[str, int])
        self._kept = dict(self.done)  # as the file has it
        self._fault = ""

    def carry_out(self, server_id: str, order: int) -> None:
        """Remember, before anybody is told."""
        if order > self.done.get(server_id, 0):
            self.done[server_id] = order
            self.keep()

    def forget_others(self, server_ids: set[str]) -> None:
        """Drop those of servers that are neither of this host nor on it."""
        for server_id in self.done.keys() - server_ids:
            del self.done[server_id]
        self.keep()

    def keep(self) -> None:
        """Write what the file does not have yet."""
        if self.done == self._kept:
            return
        try:
            write_durably(self._path, msgspec.json.encode(self.done))
        except OSError as error:
            if self._fault != (fault := str(error)):  # said once: logs need room as well
                log.error("%s cannot be written: %s", self._path, fault)
            self._fault = fault
        else:
            self._kept, self._fault = dict(self.done), ""


class _Fault(msgspec.Struct):
    """Why a server is not what it should be, and when to try again."""

    reason: str
    attempts: int = 0
    after_s: float = 0.0


class _Restart(msgspec.Struct):
    """When a machine that had ended by itself was started again, how often in a row, and the time before that."""

    at_s: float
    count: int
    before: _Restart | None


class Agent:
    """One host's. `run_for_ever` until cancelled.

    `boots_max`: how many guests boot side by side when all are started again, as after a power cut; None for any number. Emulated
    processors need twice the time for guests that boot together. `memory`: what their UEFI remembers.
    """

    def __init__(
        self,
        host: str,
        hypervisor: Hypervisor,
        api: Api,
        orders: Orders,
        *,
        boots_max: int | None = None,
        memory: NvramStore | None = None,
    ) -> None:
        self._hypervisor = hypervisor
        self._api = api
        self._orders = orders
        self._boots_max = boots_max
        self._memory = memory
        self._power = {
            reconcile.START: hypervisor.start,
            reconcile.STOP: hypervisor.stop,
            reconcile.PAUSE: hypervisor.pause,
            reconcile.SUSPEND: hypervisor.suspend,
        }
        self._wanted = DesiredHostState("", host)
        self._off: set[str] = set()  # servers that are to be off
        self._known = False  # what is wanted has been heard at least once
        self._woken = asyncio.Event()
        self._running: dict[str, asyncio.Task[None]] = {}
        self._faults: dict[str, _Fault] = {}
        self._restarts: dict[str, _Restart] = {}
        self._asked: dict[str, float] = {}  # guests that were asked to power off, and since when
        self._told: HostReport | None = None
        self._told_s = 0.0
        self._observed: dict[str, Observed] = {}

    @property
    def observed(self) -> Mapping[str, Observed]:
        """What there was at the last look."""
        return self._observed

    async def run_for_ever(self) -> None:
        """Hear, do and tell until cancelled; what was begun ends by itself."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._hear_for_ever())
            group.create_task(self._act_for_ever())

    async def _hear_for_ever(self) -> None:
        while True:
            try:
                wanted = await self._api.wanted(self._wanted.version, POLL_S)
            except RingstackError as error:
                log.info("the Compute API cannot be heard: %s", error.message)
                await asyncio.sleep(OFFLINE_S)
                continue
            if wanted.version != self._wanted.version or not self._known:
                self._wanted, self._known = wanted, True
                self._off = {one.server_id for one in wanted.servers if one.power == STOPPED}
                named = {one.server_id for one in wanted.servers}
                self._orders.forget_others(named | self._observed.keys())
                self._woken.set()

    async def _act_for_ever(self) -> None:
        while True:
            self._woken.clear()
            try:
                await self.act()
            except RingstackError as error:
                log.warning("the hypervisor or the API fails: %s", error.message)
                await asyncio.sleep(OFFLINE_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._pause_s()):
                    await self._woken.wait()

    def _pause_s(self) -> float:
        now_s = asyncio.get_running_loop().time()
        soonest = min((one.after_s for one in self._faults.values()), default=now_s + LOOK_S)
        return min(LOOK_S, max(0.02, soonest - now_s))

    async def act(self) -> None:
        """One look, the steps that it asks for begun, and a report when there is something to tell."""
        version, busy = self._wanted.version, set(self._running)
        self._observed = await self._hypervisor.observe()
        self._orders.keep()
        if self._known:  # an agent that has heard nothing removes nothing
            self._begin(reconcile.steps(self._wanted, self._observed, self._orders.done))
        await self._tell(version, busy | self._running.keys())

    def _begin(self, found: list[reconcile.Step]) -> None:
        now_s = asyncio.get_running_loop().time()
        plans: dict[str, list[reconcile.Step]] = {}
        for step in found:
            plans.setdefault(step.server_id, []).append(step)
        asked = {step.server_id for step in found if step.verb == reconcile.SHUTDOWN}
        for server_id in self._asked.keys() - asked:  # it is off, or need not be any more
            del self._asked[server_id]
        for server_id in self._restarts.keys() - self._observed.keys():
            del self._restarts[server_id]
        for server_id in self._faults.keys() - plans.keys() - self._running.keys():
            del self._faults[server_id]
        for server_id, plan in plans.items():
            fault = self._faults.get(server_id)
            if server_id in self._running or (fault is not None and fault.after_s > now_s):
                continue
            if not self._is_restart(server_id, plan) or self._may_restart(server_id, now_s):
                task = asyncio.create_task(self._follow(server_id, plan))
                self._running[server_id] = task

    def _is_restart(self, server_id: str, plan: list[reconcile.Step]) -> bool:
        """A machine has ended by itself, and nobody but this agent wants it started just now."""
        seen = self._observed.get(server_id)
        starts = any(step.verb == reconcile.START and not step.order for step in plan)
        return seen is not None and seen.power == CRASHED and starts

    def _may_restart(self, server_id: str, now_s: float) -> bool:
        """Whether its turn has come: one that ends again and again is started more and more rarely."""
        booting = sum(now_s - one.at_s < BOOT_S for one in self._restarts.values())
        if self._boots_max is not None and booting >= self._boots_max:
            return False
        last, count = self._restarts.get(server_id), 0
        if last is not None and now_s - last.at_s <= LASTING_S:
            count, last.before = last.count, None
            if now_s - last.at_s < RESTART_S[min(count, len(RESTART_S) - 1)]:
                return False
        self._restarts[server_id] = _Restart(now_s, count + 1, last)
        log.warning("server %s ended by itself and is started again", server_id)
        return True

    def _take_back_restart(self, server_id: str) -> None:
        """It could not be started (its disks are still away, say): it has not run, so it did not end again."""
        last = self._restarts.pop(server_id, None)
        if last is not None and last.before is not None:
            self._restarts[server_id] = last.before

    async def _follow(self, server_id: str, plan: list[reconcile.Step]) -> None:
        loop = asyncio.get_running_loop()
        try:
            for step in plan:
                await self._take(step)
                if step.order:
                    self._orders.carry_out(server_id, step.order)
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
                self._take_back_restart(server_id)
        else:
            self._faults.pop(server_id, None)
        finally:
            self._running.pop(server_id, None)
            self._woken.set()

    async def _take(self, step: reconcile.Step) -> None:
        """One verb of the hypervisor."""
        server_id, hypervisor = step.server_id, self._hypervisor
        match step.verb:
            case reconcile.DEFINE if step.domain is not None:
                if self._memory is not None and step.domain.firmware:
                    await self._memory.bring(server_id)
                await hypervisor.define(step.domain)
            case reconcile.DESTROY:
                if self._memory is not None:
                    await self._memory.keep(server_id)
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
                await self._ask_to_power_off(server_id, step.stop_s)
            case reconcile.DONE:
                return
            case verb:
                await self._power[verb](server_id)

    async def _ask_to_power_off(self, server_id: str, stop_s: int) -> None:
        """Ask once; a guest that has not obeyed in time is powered off."""
        loop = asyncio.get_running_loop()
        if server_id not in self._asked:
            self._asked[server_id] = loop.time()  # also of one that cannot be asked
            await self._hypervisor.shutdown(server_id)
            self._asked[server_id] = (
                loop.time()
            )  # an agent in it may not have answered for a minute
        elif loop.time() - self._asked[server_id] >= stop_s:
            await self._hypervisor.stop(server_id)
        else:
            await asyncio.sleep(min(LOOK_S, 0.2))

    async def _tell(self, version: str, busy: set[str]) -> None:
        now_s = asyncio.get_running_loop().time()
        seen = self._observed.keys() | self._faults.keys()
        report = HostReport(
            version,
            await self._hypervisor.capacity(),
            tuple(self._with_memory(server_id) for server_id in sorted(seen)),
            tuple(sorted(busy)),
        )
        if report == self._told and now_s - self._told_s < HEARTBEAT_S:
            return
        try:
            await self._api.report(report)
        except Unavailable as error:
            log.info("the Compute API cannot be told: %s", error.message)
            return
        self._told, self._told_s = report, now_s

    def _with_memory(self, server_id: str) -> Observed:
        """What was seen of a server, which orders were carried out, and what is wrong."""
        fault = self._faults.get(server_id)
        one = self._observed.get(server_id) or Observed(server_id, ABSENT)
        if (
            one.power == CRASHED and server_id in self._off
        ):  # however it went off, it is as it should be
            one = msgspec.structs.replace(one, power=STOPPED)
        return msgspec.structs.replace(
            one,
            order_done=max(one.order_done, self._orders.done.get(server_id, 0)),
            fault="" if fault is None else fault.reason,
        )
