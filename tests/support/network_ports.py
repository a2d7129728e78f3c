"""Ports of a Networking service in the test's process, as a service above uses them: in transactions of its own."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from core.api.context import RequestContext
from core.auth.policy import Policy
from core.sql.database import Connection
from networkd.port_api import Binding, Port, PortAPI
from tests.support.network_harness import PROJECTS, Item, NetworkHarness

NO_RULES = Policy((), Path("none"))  # of a service above: its rules say nothing here
ON_NODE1 = Binding("server-1", "compute:nova", "node1")

Act = Callable[[PortAPI, Connection, RequestContext], Awaitable[Any]]


def do(site: NetworkHarness, act: Act, who: str = "demo") -> Any:
    """One transaction of a service above, for somebody."""

    async def run() -> Any:
        context = RequestContext(NO_RULES, site.identity(who))
        async with site.database.write() as db:
            return await act(PortAPI(site.service), db, context)

    return site.run(run())


def created(site: NetworkHarness, network: Item, **more: Any) -> Port:
    """A port for a server of demo's."""
    options = {"binding": ON_NODE1, "project_id": PROJECTS["demo"], **more}
    who = options.pop("who", "demo")
    port: Port = do(
        site, lambda api, db, me: api.create_port(db, me, network["id"], **options), who
    )
    return port
