"""The loop that runs a host's load balancers: fetch the desired state, apply it and report.

The network agent creates each load balancer's namespace, and removes it when the API has deleted or
moved its ports. HAProxy runs for as long as that namespace is planned. A load balancer that is
merely missing from the desired state, as after a database restore, therefore keeps serving.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from urllib.parse import quote

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import NotFound, RingstackError, Unavailable
from core.observability import metric_catalog as metrics
from networkd.agent.loop import AgentContext
from networkd.plan import names
from networkd.plan.plan import Plan
from ringstack.services.load_balancer import contract
from ringstack.services.load_balancer.agent import haproxy
from ringstack.services.load_balancer.agent.haproxy import HaProxy

log = logging.getLogger("ringstack.balancer")

LONG_POLL_S, TIMEOUT_MARGIN_S = 50, 10.0
CHECK_S, IDLE_CHECK_S = 1.0, 10.0  # Intervals between checks of processes and health.
STATISTICS_S = 5.0  # Minimum interval between reports in which only statistics have changed.
RETRY_S, RETRY_MAX_S = 0.2, 5.0
REAPPLY_S = 10.0  # Delay before another attempt to apply a version that has failed.


class Balancers:
    """The reconciler of one host's load balancers."""

    def __init__(self, agent: AgentContext) -> None:
        self._agent = agent
        self._path = f"/load-balancer/host/{quote(agent.host, safe='')}"
        self._wake = agent.loop.reconciled
        self._running = haproxy.adopt_all(agent.env, agent.host_space)
        self._desired: dict[str, contract.Balancer] = {}
        # The version, reason and time of the last failure, by load balancer ID.
        self._failures: dict[str, tuple[int, str, float]] = {}
        self._statuses: dict[str, contract.Status] = {}
        self._reported: dict[str, contract.Status] = {}
        self._reported_problem: str | None = None
        self._has_news = asyncio.Event()
        self._restarts = 0
        self._busy: set[str] = set()  # The load balancers with a reconcile task.

    async def run_forever(self) -> None:
        """Poll, reconcile and report in separate tasks, so that an API outage delays no restart."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._poll_forever())
            tasks.create_task(self._report_forever())
            while True:
                mark = self._wake.mark
                if plan := self._agent.loop.applied:
                    self._reconcile(plan, tasks)
                await self._wake.wait(CHECK_S if self._running else IDLE_CHECK_S, mark)

    async def _call(self, method: str, path: str, body: object = None, wait_s: int = 0) -> bytes:
        timeout_s = wait_s + TIMEOUT_MARGIN_S
        reply = await self._agent.api.call(method, self._path + path, body, timeout_s=timeout_s)
        if reply.status >= 300:
            error = NotFound if reply.status == 404 else Unavailable
            raise error("LoadBalancer", f"the Load Balancer API returned {reply.status}")
        return reply.body

    async def _poll_forever(self) -> None:
        seen, delay_s, last_message = "", RETRY_S, ""
        while True:
            try:
                body = await self._call(
                    "GET", f"?seen={seen}&wait_s={LONG_POLL_S}", None, LONG_POLL_S
                )
                state = msgspec.json.decode(body, type=contract.HostState)
                for key in self._desired.keys() - state.balancers.keys():
                    del self._desired[key]
                for key, version in state.balancers.items():
                    if key not in self._desired or self._desired[key].version != version:
                        body = await self._call("GET", f"/{quote(key, safe='')}")
                        self._desired[key] = msgspec.json.decode(body, type=contract.Balancer)
                        self._wake.wake()
                seen, delay_s, last_message = state.version, RETRY_S, ""
            except (RingstackError, *DECODE_ERRORS) as error:
                if isinstance(error, NotFound):  # The host is new, or a load balancer has left it.
                    self._reported_problem = None
                    self._has_news.set()
                elif last_message != (last_message := str(error)):
                    log.warning("failed to fetch the load balancers: %s", error)
                await asyncio.sleep(delay_s)
                delay_s = min(delay_s * 2, RETRY_MAX_S)

    def _reconcile(self, plan: Plan, tasks: asyncio.TaskGroup) -> None:
        for key in self._desired.keys() - self._running.keys():
            self._running[key] = HaProxy(self._agent.env, self._agent.host_space, key)
        # Each has its own task, so that one project's hung process delays no other.
        for key in self._running.keys() - self._busy:
            self._busy.add(key)
            tasks.create_task(self._reconcile_or_remove(key, plan))
        self._update_metrics()

    async def _reconcile_or_remove(self, key: str, plan: Plan) -> None:
        process = self._running[key]
        try:
            if process.space in plan.spaces:
                await self._reconcile_one(key, process, plan)
            else:
                await process.remove()
                for by_id in (self._running, self._failures, self._statuses, self._reported):
                    by_id.pop(key, None)
        except Exception:  # One load balancer must not stop the host's network agent.
            log.exception("load balancer %s: failed to reconcile", key)
        finally:
            self._busy.remove(key)

    async def _reconcile_one(self, key: str, process: HaProxy, plan: Plan) -> None:
        now, desired = asyncio.get_running_loop().time(), self._desired.get(key)
        failed_version, fault, failed_at = self._failures.get(key, (0, "", -REAPPLY_S))
        links = plan.spaces[process.space].links
        is_connected = desired and all(names.namespace_veth(p) in links for p in desired.port_ids)
        target = desired if is_connected else None
        if target and target.version == failed_version and now < failed_at + REAPPLY_S:
            target = None
        try:
            is_due = fault or target != process.record.balancer
            if target and is_due and not await process.would_lose_sessions():
                await process.apply(target)
                self._failures.pop(key, None)
        except (RingstackError, OSError, ValueError) as error:
            assert target is not None
            reason = f"HAProxy could not be configured: {error}"
            self._failures[key] = target.version, reason, now
            if reason != fault:
                log.warning("load balancer %s: %s", key, reason)
        try:
            if (applied := process.record.balancer) and await process.has_failed():
                log.warning("load balancer %s: restarting HAProxy", key)
                self._restarts += 1
                await process.apply(applied)
            await process.observe()
        except (RingstackError, OSError) as error:
            log.warning("load balancer %s: HAProxy is unavailable: %s", key, error)
            if applied:
                self._failures.setdefault(key, (applied.version, f"HAProxy failed: {error}", now))
        version, fault, _ = self._failures.get(key, (applied.version if applied else 0, "", 0))
        status = contract.Status(version, fault, process.health, process.record.counters)
        before, self._statuses[key] = self._statuses.get(key), status
        if before is None or status != msgspec.structs.replace(before, counters=status.counters):
            self._has_news.set()

    async def _report_forever(self) -> None:
        while True:
            self._has_news.clear()
            changed = {
                key: status
                for key, status in self._statuses.items()
                if status != self._reported.get(key)
            }
            report = contract.HostReport(haproxy.missing_prerequisite(), changed)
            try:
                if changed or report.problem != self._reported_problem:
                    await self._call("POST", "", msgspec.to_builtins(report))
                    self._reported |= changed
                    self._reported_problem = report.problem
            except RingstackError as error:  # The next report repeats this one.
                log.debug("failed to report the load balancers: %s", error.message)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STATISTICS_S):
                    await self._has_news.wait()

    def _update_metrics(self) -> None:
        statuses = self._statuses.values()
        health = Counter(value for status in statuses for value in status.members.values())
        listeners = [counters for status in statuses for counters in status.counters.values()]
        self._agent.samples[:] = (
            metrics.BALANCERS.sample(len(statuses)),
            metrics.BALANCER_FAULTS.sample(len(self._failures)),
            metrics.BALANCER_RESTARTS.sample(self._restarts),
            metrics.BALANCER_CONNECTIONS.sample(sum(item.active_connections for item in listeners)),
            *(
                metrics.BALANCER_MEMBERS.sample(health[name], name.lower())
                for name in (contract.ONLINE, contract.DRAINING, contract.ERROR)
            ),
        )
