"""Nodes page: the cloud's machines, their processes and slow recent requests."""

from __future__ import annotations

import asyncio
from typing import Any

from core.http.message import Response
from ringstack.dashboard.pages.admin.common import call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

HYPERVISORS = "/compute/v2.1/os-hypervisors/detail"
SLOW_REQUESTS_MAX = 10


async def nodes(context: PageRequest) -> Response:
    """Render the node list, omitting hypervisor data if the compute API fails."""
    node_report, slow, hypervisors = await asyncio.gather(
        call_api(context, "GET", "/nodes"),
        call_api(context, "GET", f"/requests?limit={SLOW_REQUESTS_MAX}"),
        context.call_api("GET", HYPERVISORS),
    )
    hosts: list[dict[str, Any]] = (
        hypervisors.body["hypervisors"] if hypervisors.status == 200 else []
    )
    return await show(
        context,
        "nodes.html",
        nodes=node_report["nodes"],
        outages=node_report["outages"],
        comparison=node_report["comparison"],
        here_node=node_report["node"],
        processes=node_report["processes"],
        hosts={host["hypervisor_hostname"]: host for host in hosts},
        requests=slow["requests"],
    )
