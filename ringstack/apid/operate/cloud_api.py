"""Diagnostic endpoints: `/v1/health`, `/v1/nodes`, `/v1/why`, `/v1/requests`."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import Route
from ringstack.apid.operate import rules
from ringstack.apid.operate.node_comparison import comparison_rows
from ringstack.apid.operate.ring_api import RingApi
from ringstack.apid.operate.service import Service, as_faults
from ringstack.apid.operate.slow_requests import COUNT_MAX, find_request
from ringstack.apid.operate.why_object import explain
from store.record import ObjectName


class CloudApi:
    """Read-only operations of the operator API."""

    def __init__(self, service: Service, ring: RingApi) -> None:
        self._service = service
        self._ring = ring

    def routes(self) -> list[Route]:
        return [
            Route("GET", "/v1/health", rules.READ, self.health),
            Route("GET", "/v1/nodes", rules.READ, self.nodes),
            Route("GET", "/v1/why/object", rules.WHY, self.why_object),
            Route("GET", "/v1/why/server/{server}", rules.WHY, self.why_server),
            Route("GET", "/v1/requests", rules.REQUESTS, self.requests),
            Route("GET", "/v1/requests/{request}", rules.REQUESTS, self.request),
        ]

    async def health(self, call: ApiRequest) -> dict[str, Any]:
        """Return the `ringstack doctor` findings and the `/v1/ring` report."""
        call.allow()
        snapshot = await self._service.health.get()
        return {
            "health": {
                "well": all(finding.good for finding in snapshot.findings),
                "looked_us": snapshot.sampled_us,
                "findings": [finding._asdict() for finding in snapshot.findings],
            },
            "ring": await self._ring.report(call),
        }

    async def nodes(self, call: ApiRequest) -> dict[str, Any]:
        """Return all nodes, their comparison, the outages and the processes of the local node."""
        call.allow()
        service = self._service
        snapshot, survey = await service.health.get(), await service.survey.get()
        return {
            "outages": survey.outages,
            "comparison": {
                "nodes": comparison_rows(survey.nodes),
                "findings": [finding._asdict() for finding in survey.comparison()],
            },
            "nodes": await service.nodes.get(),
            "node": service.installation.config().node,
            "processes": snapshot.processes,
        }

    async def why_object(self, call: ApiRequest) -> dict[str, Any]:
        """Explain the placement of object `name` in `container`.

        `account` defaults to the caller's account.
        """
        call.allow()
        container, name = call.query.get("container"), call.query.get("name")
        if not container or not name:
            raise bad_request("container and name are required to identify the object")
        account = call.query.get("account") or f"AUTH_{call.identity.project_id}"
        paused = self._service.store.throttle().paused
        with as_faults():
            where = ObjectName(account, container, name)
            return {"object": await explain(self._service.cluster, where, paused=paused)}

    async def why_server(self, call: ApiRequest) -> dict[str, Any]:
        """Explain a server's placement, with the scheduler's filter results per host."""
        call.allow()
        path = f"/compute/why/{quote(call.variables['server'], safe='')}"
        context = call.elevated(self._service.policy)
        status, body = await self._service.apps.request(context, "GET", path)
        if status == 404:
            raise Fault(404, "There is no such server.")
        if status != 200:
            raise Fault(503, f"The compute service returned status {status}.")
        return {"server": body}

    async def requests(self, call: ApiRequest) -> dict[str, Any]:
        """Return the slowest recent requests that this node served."""
        call.allow()
        count = call.query.get("limit") or "20"
        if not count.isdecimal() or len(count) > 9 or not 0 < int(count) <= COUNT_MAX:
            raise bad_request(f"limit must be a number from 1 to {COUNT_MAX}")
        return {"requests": (await self._service.slow.get())[: int(count)]}

    async def request(self, call: ApiRequest) -> dict[str, Any]:
        """Return a recent request from the logs, with its wait times if it was slow."""
        call.allow()
        logs, name = self._service.installation.logs, call.variables["request"]
        trace = await self._service.run(lambda: find_request(logs, name))
        if trace is None:
            raise Fault(
                404, "The request was not found in this node's logs; its entry may have expired."
            )
        return {"request": trace}
