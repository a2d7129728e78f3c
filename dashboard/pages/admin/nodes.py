"""The page of nodes: the machines of the cloud, what runs on them, and the slowest requests of late."""

from __future__ import annotations

import asyncio
from typing import Any

from core.http.message import Response
from dashboard.pages.admin.common import ask
from dashboard.render import show
from dashboard.request_context import PageRequest

HYPERVISORS = "/compute/v2.1/os-hypervisors/detail"
REQUESTS = 10


async def nodes(visit: PageRequest) -> Response:
    """All of them; hosts of guests are left out when the compute service does not tell them."""
    found, slow, guests = await asyncio.gather(
        ask(visit, "GET", "/nodes"),
        ask(visit, "GET", f"/requests?limit={REQUESTS}"),
        visit.ask("GET", HYPERVISORS),
    )
    hosts: list[dict[str, Any]] = guests.body["hypervisors"] if guests.status == 200 else []
    return await show(
        visit,
        "nodes.html",
        nodes=found["nodes"],
        here_node=found["node"],
        processes=found["processes"],
        hosts={one["hypervisor_hostname"]: one for one in hosts},
        requests=slow["requests"],
    )
