"""Sequential execution of the steps from `reconcile.plan_steps` on a hypervisor.

A failed step is recorded as that server's fault and does not block other servers. A guest gets one
shutdown request and is powered off if it does not stop in time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from computed.agent import reconcile
from computed.agent.reconcile import Step, plan_steps
from computed.contract import DesiredHostState, Hypervisor, Observed
from core.errors import NotFound, RingstackError

log = logging.getLogger("ringstack.computed.host")


class StepExecutor:
    """The step executor of one host.

    `done` maps server IDs to the highest completed command and should be stored durably.
    """

    def __init__(
        self, hypervisor: Hypervisor, now_s: Callable[[], float], done: dict[str, int]
    ) -> None:
        self._hypervisor = hypervisor
        self._now_s = now_s
        self.done = done
        self.faults: dict[str, str] = {}
        self._asked_s: dict[str, float] = {}

    async def pass_once(self, desired: DesiredHostState) -> int:
        """Run one reconcile pass and return the number of planned steps."""
        planned = plan_steps(desired, await self._hypervisor.observe(), self.done)
        failed: set[str] = set()
        self.faults = {}
        for step in planned:
            if step.server_id in failed:
                continue
            try:
                await self._perform(step)
            except (TimeoutError, RingstackError, OSError) as error:
                failed.add(step.server_id)
                self.faults[step.server_id] = str(error)
                log.warning("%s of server %s: %s", step.verb, step.server_id, error)
        desired_ids = {server.server_id for server in desired.servers}
        for server_id in [name for name in self.done if name not in desired_ids]:
            del self.done[server_id]
        return len(planned)

    async def _perform(self, step: Step) -> None:
        if step.verb == reconcile.SHUTDOWN:
            await self._shutdown(step)
            return
        self._asked_s.pop(step.server_id, None)
        await self._call(step)
        if step.command:
            self.done[step.server_id] = step.command

    async def _shutdown(self, step: Step) -> None:
        requested_s = self._asked_s.get(step.server_id)
        if requested_s is None:
            self._asked_s[step.server_id] = self._now_s()
            await self._hypervisor.shutdown(step.server_id)
        elif self._now_s() - requested_s >= step.stop_s:
            del self._asked_s[step.server_id]
            await self._hypervisor.stop(step.server_id)

    async def _call(self, step: Step) -> None:
        hypervisor, name = self._hypervisor, step.server_id
        if step.verb == reconcile.DEFINE:
            assert step.domain is not None
            await hypervisor.define(step.domain)
        elif step.disk is not None:
            grow = step.verb == reconcile.RESIZE_DISK
            await (hypervisor.resize_disk if grow else hypervisor.attach_disk)(name, step.disk)
        elif step.interface is not None:
            await hypervisor.attach_interface(name, step.interface)
        elif step.verb == reconcile.DETACH_DISK:
            await hypervisor.detach_disk(name, step.name)
        elif step.verb == reconcile.DETACH_INTERFACE:
            await hypervisor.detach_interface(name, step.name)
        elif step.verb == reconcile.DESTROY:
            try:
                await hypervisor.destroy(name)
            except NotFound:
                return
        elif step.verb != reconcile.DONE:
            verbs = {
                reconcile.START: hypervisor.start,
                reconcile.STOP: hypervisor.stop,
                reconcile.PAUSE: hypervisor.pause,
                reconcile.RESUME: hypervisor.resume,
                reconcile.SUSPEND: hypervisor.suspend,
            }
            await verbs[step.verb](name)

    async def observed(self) -> tuple[Observed, ...]:
        """Return the observed servers with their completed commands and faults."""
        by_id = await self._hypervisor.observe()
        results = []
        for server_id, state in by_id.items():
            fault, done = self.faults.get(server_id, ""), self.done.get(server_id, 0)
            values = {name: getattr(state, name) for name in state.__struct_fields__}
            values |= {"fault": fault, "command_done": max(done, state.command_done)}
            results.append(Observed(**values))
        results += [
            Observed(server_id, "absent", fault=fault)
            for server_id, fault in self.faults.items()
            if server_id not in by_id
        ]
        return tuple(results)
