"""Helpers that use the Networking `PortAPI` as a higher-level service does."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from core.api.context import RequestContext
from core.auth.policy import Policy
from core.sql.database import Connection
from networkd.port_api import Binding, Port, PortAPI
from tests.support.services.network_harness import PROJECTS, Item, NetworkHarness

NO_RULES = Policy((), Path("none"))  # The calling service's policy, which has no effect here.
ON_NODE1 = Binding("server-1", "compute:nova", "node1")

PortAction = Callable[[PortAPI, Connection, RequestContext], Awaitable[Any]]


def in_transaction(harness: NetworkHarness, act: PortAction, caller: str = "demo") -> Any:
    """Run a function in one transaction of a higher-level service, for a caller."""

    async def run() -> Any:
        context = RequestContext(NO_RULES, harness.identity(caller))
        async with harness.database.write() as db:
            return await act(PortAPI(harness.service), db, context)

    return harness.run(run())


def create_port(harness: NetworkHarness, network: Item, **more: Any) -> Port:
    """Create a port for a server in the demo project."""
    options = {"binding": ON_NODE1, "project_id": PROJECTS["demo"], **more}
    caller = options.pop("who", "demo")
    port: Port = in_transaction(
        harness, lambda api, db, me: api.create_port(db, me, network["id"], **options), caller
    )
    return port
