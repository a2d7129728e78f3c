"""The `/host/{host}` API, through which agents fetch desired state and report."""

from __future__ import annotations

import asyncio

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, forbidden, not_found
from core.api.route import Route
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from ringstack.services.load_balancer.contract import HostReport
from ringstack.services.load_balancer.hostsync import desired_state, reports
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import host, loadbalancer

RULE = "ringstack:load-balancer:host"
WAIT_S_MAX = 60
# Intervals at which a long poll looks for the changes of other API processes.
RECHECK_S, IDLE_RECHECK_S = 0.4, 2.0


class Hosts(Component[Service]):
    """Request handlers for host agents."""

    def routes(self) -> list[Route]:
        """Return the routes for fetching state and for reporting."""
        return [
            Route("GET", "/host/{host}", RULE, self.poll),
            Route("GET", "/host/{host}/{id}", RULE, self.balancer),
            Route("POST", "/host/{host}", RULE, self.report, 204, JsonObject, audit="none"),
        ]

    def _name(self, call: ApiRequest) -> str:
        call.allow()
        if not call.identity.may_act_for(call.variables["host"]):
            raise forbidden("A host can only act on its own behalf.")
        return call.variables["host"]

    async def poll(self, call: ApiRequest) -> ApiResponse:
        """Return a host's state once its version differs from `seen`, or after `wait_s` seconds."""
        name, loop = self._name(call), asyncio.get_running_loop()
        try:
            deadline = loop.time() + min(int(call.query.get("wait_s") or 0), WAIT_S_MAX)
        except ValueError:
            raise bad_request("wait_s must be a number of seconds.") from None
        notifier = self._service.host_changes.of(name)
        while True:
            mark = notifier.mark
            async with self._database.read() as db:
                state = await desired_state.host_state(db, name)
                wait_s = deadline - loop.time()
                if state.version != call.query.get("seen") or wait_s <= 0:
                    if await rows.first_by(db, host, host=name) is None:
                        raise not_found("host", name)
                    return ApiResponse(msgspec.json.encode(state))
            if not self._database.sqlite:
                wait_s = min(wait_s, RECHECK_S if state.balancers else IDLE_RECHECK_S)
            await notifier.wait(wait_s, mark)

    async def balancer(self, call: ApiRequest) -> ApiResponse:
        """Return a load balancer's desired state, but only to its own host."""
        name, balancer_id = self._name(call), call.variables["id"]
        async with self._database.read() as db:
            row = await rows.by_id(db, loadbalancer, balancer_id)
            if row is None or row["host"] != name:
                raise not_found("load balancer", balancer_id)
            state = await desired_state.balancer_state(db, self._service, row)
        return ApiResponse(msgspec.json.encode(state))

    async def report(self, call: ApiRequest) -> None:
        """Store a host's report."""
        name = self._name(call)
        try:
            report = msgspec.convert(call.body, HostReport)
        except msgspec.ValidationError as error:
            raise bad_request(f"Invalid host report: {error}") from None
        async with self._database.write() as db:
            await reports.record(db, self._service, name, report)
