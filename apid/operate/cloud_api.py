"""`/v1/health`, `/v1/nodes`, `/v1/why` and `/v1/requests`: is the cloud well, what is it made of, and why is something as it is."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from apid.operate import rules
from apid.operate.ring_api import RingApi
from apid.operate.service import Service, as_faults
from apid.operate.slow_requests import COUNT_MAX, traced
from apid.operate.why_object import explain
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import Route
from store.record import ObjectName


class CloudApi:
    """Operations that only look."""

    def __init__(self, service: Service, ring: RingApi) -> None:
        self._service = service
        self._ring = ring

    def routes(self) -> list[Route]:
        """What is served."""
        return [
            Route("GET", "/v1/health", rules.LOOK, self.health),
            Route("GET", "/v1/nodes", rules.LOOK, self.nodes),
            Route("GET", "/v1/why/object", rules.WHY, self.why_object),
            Route("GET", "/v1/why/server/{server}", rules.WHY, self.why_server),
            Route("GET", "/v1/requests", rules.REQUESTS, self.requests),
            Route("GET", "/v1/requests/{request}", rules.REQUESTS, self.request),
        ]

    async def health(self, call: ApiRequest) -> dict[str, Any]:
        """Findings as `ringstack doctor` has them, and the ring as `/v1/ring` shows it."""
        call.allow()
        found = await self._service.health.get()
        return {
            "health": {
                "well": all(one.good for one in found.findings),
                "looked_us": found.looked_us,
                "findings": [one._asdict() for one in found.findings],
            },
            "ring": await self._ring.seen(call),
        }

    async def nodes(self, call: ApiRequest) -> dict[str, Any]:
        """Every machine of the cluster, and the processes of this one."""
        call.allow()
        service = self._service
        found = await service.health.get()
        return {
            "nodes": await service.nodes.get(),
            "node": service.installation.config().node,
            "processes": found.processes,
        }

    async def why_object(self, call: ApiRequest) -> dict[str, Any]:
        """Where the object `name` of a `container` lies; `account` is the caller's when it is not said."""
        call.allow()
        container, name = call.query.get("container"), call.query.get("name")
        if not container or not name:
            raise bad_request("container and name say which object is meant")
        account = call.query.get("account") or f"AUTH_{call.identity.project_id}"
        paused = self._service.store.throttle().paused
        with as_faults():
            where = ObjectName(account, container, name)
            return {"object": await explain(self._service.cluster, where, paused=paused)}

    async def why_server(self, call: ApiRequest) -> dict[str, Any]:
        """Why a server is on its host, or on none: what the scheduler's filters said of each."""
        call.allow()
        path = f"/compute/why/{quote(call.variables['server'], safe='')}"
        context = call.elevated(self._service.policy)
        status, body = await self._service.apps.ask(context, "GET", path)
        if status == 404:
            raise Fault(404, "There is no such server.")
        if status != 200:
            raise Fault(503, f"The compute service answers {status}.")
        return {"server": body}

    async def requests(self, call: ApiRequest) -> dict[str, Any]:
        """The slowest requests that this machine has answered of late."""
        call.allow()
        count = call.query.get("limit") or "20"
        if not count.isdecimal() or not 0 < int(count[:9]) <= COUNT_MAX:
            raise bad_request(f"limit is a number from 1 to {COUNT_MAX}")
        return {"requests": (await self._service.slow.get())[: int(count)]}

    async def request(self, call: ApiRequest) -> dict[str, Any]:
        """One request of late, and what it waited for if it was slow."""
        call.allow()
        logs, name = self._service.installation.logs, call.variables["request"]
        found = await self._service.run(lambda: traced(logs, name))
        if found is None:
            raise Fault(404, "The logs of this machine know no such request, or no more.")
        return {"request": found}
