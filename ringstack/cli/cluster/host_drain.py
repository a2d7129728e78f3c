"""The steps that empty a compute host, which use only the public Compute and Networking APIs.

Each step reads the current state first, so an interrupted drain can be repeated.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import NamedTuple
from urllib.parse import quote

import msgspec

from core.errors import Conflict, NotFound, Refused, RingstackError, Unavailable
from ringstack.cli.api_client import Body, OpenStack

COMPUTE, NETWORK = "/compute/v2.1", "/network/v2.0"
L3_AGENT, DHCP_AGENT = "L3 agent", "DHCP agent"
HOST, TASK = "OS-EXT-SRV-ATTR:host", "OS-EXT-STS:task_state"
POLL_S = 0.5
PROGRESS_EVERY_S = 5.0
ROUTER_TIMEOUT_S = 60.0
LIVE, COLD = "live migration", "cold migration"
METHODS = {"ACTIVE": LIVE, "PAUSED": LIVE, "SHUTOFF": COLD}
REMEDIES = {
    "SUSPENDED": "resume it first",
    "RESCUE": "unrescue it first",
    "VERIFY_RESIZE": "confirm or revert its resize first",
    "ERROR": "stop, hard-reboot or delete it first",
}


class DrainOptions(NamedTuple):
    """The options of `ringstack node drain`. `timeout_s` applies to each wait for a server."""

    reason: str
    allow_restart: bool = False
    timeout_s: float = 1800
    dry_run: bool = False


class Outcome(msgspec.Struct, frozen=True):
    """The result for one server, router or network. With a `problem`, it has not moved."""

    kind: str
    id: str
    name: str
    method: str = ""
    target: str = ""
    problem: str = ""

    @property
    def label(self) -> str:
        """The kind, name and ID, without control characters that a tenant put into the name."""
        name = "".join(char if char.isprintable() else "?" for char in self.name)
        return f"{self.kind} {name} ({self.id})" if name else f"{self.kind} {self.id}"


class Host(NamedTuple):
    """A host's compute service, and the network agents of all hosts, as the APIs show them."""

    name: str
    service: Body
    agents: list[Body]

    def agent(self, kind: str) -> Body | None:
        """Return this host's network agent of a type, or None."""
        of_kind = (agent for agent in self.agents if agent["agent_type"] == kind)
        return next((agent for agent in of_kind if agent["host"] == self.name), None)

    def other_agents(self, kind: str) -> list[Body]:
        """Return the live, enabled agents of a type on the other hosts."""
        usable = (agent for agent in self.agents if agent["alive"] and agent["admin_state_up"])
        return [a for a in usable if a["agent_type"] == kind and a["host"] != self.name]


async def find_host(api: OpenStack, name: str) -> Host:
    """Return a compute host, or raise NotFound."""
    services = (await api.call("GET", f"{COMPUTE}/os-services?binary=nova-compute"))["services"]
    by_name = {service["host"]: service for service in services}
    if name not in by_name:
        raise NotFound(
            "NoHost",
            f"{name} is not a compute host, so it has no servers or routers; the compute hosts "
            f"are: {', '.join(sorted(by_name)) or 'none'}",
        )
    return Host(name, by_name[name], (await api.call("GET", f"{NETWORK}/agents"))["agents"])


async def _set_scheduling(api: OpenStack, host: Host, service_change: Body) -> None:
    await api.call("PUT", f"{COMPUTE}/os-services/{host.service['id']}", service_change)
    agent_change = {"agent": {"admin_state_up": service_change["status"] == "enabled"}}
    for agent in filter(None, map(host.agent, (L3_AGENT, DHCP_AGENT))):
        await api.call("PUT", f"{NETWORK}/agents/{agent['id']}", agent_change)


async def undrain_host(api: OpenStack, host: Host) -> None:
    """Enable a host's compute service and its L3 and DHCP agents."""
    await _set_scheduling(api, host, {"status": "enabled"})


class Drain:
    """One run of `ringstack node drain`. `echo` prints a line of progress."""

    def __init__(
        self, api: OpenStack, host: Host, options: DrainOptions, echo: Callable[[str], None]
    ) -> None:
        self._api, self._host, self._options, self._echo = api, host, options, echo

    async def run(self) -> list[Outcome]:
        """Disable the host, move its resources and return the result for each.

        Raises:
            RingstackError: The host could not be disabled, or a list could not be read.
        """
        if not self._options.dry_run:
            change = {"status": "disabled", "disabled_reason": self._options.reason}
            await _set_scheduling(self._api, self._host, change)
            self._echo(f"Disabled {self._host.name} for new servers and routers.")
        outcomes = {outcome.id: outcome for outcome in await self._confirm_earlier_migrations()}
        # A migration that was already heading for this host can add a server meanwhile.
        while pending := [row for row in await self._servers() if row["id"] not in outcomes]:
            for number, server in enumerate(pending, 1):
                outcome = Outcome("server", server["id"], server["name"])
                self._echo(f"[{number}/{len(pending)}] {outcome.label}: {server['status']}")
                outcomes[server["id"]] = await self._move_server(server, outcome)
        results = [*outcomes.values(), *await self._move_routers()]
        # Guests that remain on the host still need its DHCP service.
        keeps_guests = any(outcome.problem for outcome in outcomes.values())
        return results if keeps_guests else results + await self._move_dhcp()

    def _finish(self, outcome: Outcome, **result: str) -> Outcome:
        outcome = msgspec.structs.replace(outcome, **result)
        if outcome.problem:
            self._echo(f"  not moved: {outcome.problem}")
        elif self._options.dry_run:
            self._echo(f"  planned: {outcome.method}")
        else:
            self._echo(f"  done: {outcome.method}{f' to {outcome.target}' * bool(outcome.target)}")
        return outcome

    # -- Servers ----------------------------------------------------------------------------------

    async def _servers(self) -> list[Body]:
        path = f"{COMPUTE}/servers/detail?all_tenants=1&host={quote(self._host.name, safe='')}"
        server_list: list[Body] = []
        while True:
            marker = f"&marker={server_list[-1]['id']}" if server_list else ""
            page = await self._api.call("GET", path + marker)
            server_list += page["servers"]
            if not (page["servers"] and page.get("servers_links")):
                return [server for server in server_list if server[HOST] == self._host.name]

    async def _act(self, server_id: str, action: str, arguments: Body | None = None) -> None:
        await self._api.call("POST", f"{COMPUTE}/servers/{server_id}/action", {action: arguments})

    async def _confirm_earlier_migrations(self) -> list[Outcome]:
        """Confirm the cold migrations from this host that an interrupted drain has left."""
        query = f"source_compute={quote(self._host.name, safe='')}&migration_type=migration"
        listing = await self._api.call("GET", f"{COMPUTE}/os-migrations?{query}")
        outcomes = []
        for migration in listing["migrations"]:
            if migration["status"] not in {"post-migrating", "finished"}:
                continue
            outcome = Outcome("server", migration["instance_uuid"], "", COLD)
            try:
                if not self._options.dry_run:
                    await self._confirm(outcome.id)
            except NotFound:  # The server was deleted.
                continue
            except RingstackError as error:
                outcome = msgspec.structs.replace(outcome, problem=error.message)
            self._echo(f"{outcome.label}: unconfirmed migration")
            outcomes.append(self._finish(outcome, target=migration["dest_compute"]))
        return outcomes

    async def _move_server(self, server: Body, outcome: Outcome) -> Outcome:
        try:
            if self._host.service["state"] != "up":
                raise Conflict("HostDown", "the host is down: use `openstack server evacuate`")
            if self._options.dry_run:
                method = "a move after its current task" if server[TASK] else _method_for(server)
                return self._finish(outcome, method=method)
            method, server = await self._migrate(server["id"])
        except RingstackError as error:
            if isinstance(error, NotFound) and await self._is_deleted(outcome.id):
                return self._finish(outcome, method="deleted by its owner")
            return self._finish(outcome, problem=error.message)
        return self._finish(outcome, method=method, target=server[HOST] or "")

    async def _is_deleted(self, server_id: str) -> bool:
        return all(server["id"] != server_id for server in await self._servers())

    async def _migrate(self, server_id: str) -> tuple[str, Body]:
        """Move a server, and return the method and the server. Raise RingstackError if it stays."""
        server = await self._wait_until_idle(server_id)
        if server[HOST] != self._host.name:
            is_migration = await self._latest_action(server_id, "action") == "migrate"
            return "an earlier request", await self._confirm(server_id) if is_migration else server
        if _method_for(server) == LIVE:
            try:
                await self._act(
                    server_id, "os-migrateLive", {"host": None, "block_migration": "auto"}
                )
                return LIVE, await self._wait_until_moved(server_id)
            except Refused as error:
                if isinstance(error, NotFound) or server["status"] != "ACTIVE":
                    raise
                if error.code == "NotMoved" and await self._was_aborted(server_id):
                    raise Refused(error.code, "an administrator aborted the migration") from None
                if not self._options.allow_restart:
                    text = f"{error.message} (--allow-restart permits a cold migration)"
                    raise Refused(error.code, text) from None
                self._echo(f"  restarting it on another host: {error.message}")
        await self._act(server_id, "migrate")
        await self._wait_until_moved(server_id)
        return COLD, await self._confirm(server_id)

    async def _was_aborted(self, server_id: str) -> bool:
        listing = await self._api.call("GET", f"{COMPUTE}/os-migrations?instance_uuid={server_id}")
        return any(newest["status"] == "cancelled" for newest in listing["migrations"][:1])

    async def _confirm(self, server_id: str) -> Body:
        if (await self._wait_until_idle(server_id))["status"] == "VERIFY_RESIZE":
            await self._act(server_id, "confirmResize")
        return await self._wait_until_idle(server_id)

    async def _wait_until_moved(self, server_id: str) -> Body:
        """Wait for the end of a migration. Raise Refused with the reason if it has failed."""
        server = await self._wait_until_idle(server_id)
        if server[HOST] != self._host.name and server["status"] != "ERROR":
            return server
        request_id = await self._latest_action(server_id, "request_id")
        path = f"{COMPUTE}/servers/{server_id}/os-instance-actions/{request_id}"
        events = (await self._api.call("GET", path, microversion="2.84"))["instanceAction"][
            "events"
        ]
        reason = " ".join(filter(None, (event["details"] for event in events)))
        raise Refused("NotMoved", f"the migration failed: {reason or 'it was aborted'}")

    async def _latest_action(self, server_id: str, field: str) -> str:
        path = f"{COMPUTE}/servers/{server_id}/os-instance-actions?limit=1"
        return str((await self._api.call("GET", path))["instanceActions"][0][field])

    async def _wait_until_idle(self, server_id: str) -> Body:
        """Return a server once it has no task. Outages of the API are retried until the timeout."""
        began_s = shown_s = time.monotonic()
        while True:
            is_due = time.monotonic() - shown_s >= PROGRESS_EVERY_S
            try:
                server: Body = (await self._api.call("GET", f"{COMPUTE}/servers/{server_id}"))[
                    "server"
                ]
                if not server[TASK]:
                    return server
                state = server[TASK] + (await self._copied_memory(server) if is_due else "")
            except Unavailable as error:
                state = f"unknown ({error.message})"
            waited_s = time.monotonic() - began_s
            if waited_s > self._options.timeout_s:
                text = f"its task is still {state} after {waited_s:.0f} s; repeat the command later"
                raise Unavailable("TooSlow", text)
            if is_due:
                shown_s = time.monotonic()
                self._echo(f"  {waited_s:.0f} s: {state}")
            await asyncio.sleep(min(POLL_S, 0.02 + waited_s / 4))

    async def _copied_memory(self, server: Body) -> str:
        listing = await self._api.call("GET", f"{COMPUTE}/servers/{server['id']}/migrations")
        for migration in listing["migrations"]:
            if total_bytes := migration.get("memory_total_bytes"):
                remaining_mib = (migration["memory_remaining_bytes"] or 0) >> 20
                return f", {remaining_mib} of {total_bytes >> 20} MiB of memory left to copy"
        return ""

    # -- Networks ---------------------------------------------------------------------------------

    async def _move_routers(self) -> list[Outcome]:
        agent = self._host.agent(L3_AGENT)
        if agent is None:
            return []
        path, outcomes = f"{NETWORK}/agents/{agent['id']}/l3-routers", []
        for router in (await self._api.call("GET", path))["routers"]:
            outcome = Outcome("router", router["id"], router["name"], "rescheduling")
            self._echo(outcome.label)
            try:
                # Removing the router from the last usable agent would leave it without a host.
                if not self._host.other_agents(L3_AGENT):
                    raise Conflict("NoAgent", "no other host has a live, enabled L3 agent")
                target = "" if self._options.dry_run else await self._move_router(path, router)
            except RingstackError as error:
                outcomes.append(self._finish(outcome, problem=error.message))
            else:
                outcomes.append(self._finish(outcome, target=target))
        return outcomes

    async def _move_router(self, agent_path: str, router: Body) -> str:
        """Reschedule a router, wait until its ports are active again and return its new host."""
        ports_path = f"{NETWORK}/ports?device_id={router['id']}&status=ACTIVE"
        active_count = len((await self._api.call("GET", ports_path))["ports"])
        await self._api.call("DELETE", f"{agent_path}/{router['id']}")
        deadline_s = time.monotonic() + ROUTER_TIMEOUT_S
        while len((await self._api.call("GET", ports_path))["ports"]) < active_count:
            if time.monotonic() > deadline_s:
                text = "its ports are not active on the new host; see `ringstack doctor` there"
                raise Unavailable("TooSlow", text)
            await asyncio.sleep(POLL_S)
        listing = await self._api.call("GET", f"{NETWORK}/routers/{router['id']}/l3-agents")
        return ", ".join(agent["host"] for agent in listing["agents"])

    async def _move_dhcp(self) -> list[Outcome]:
        """Move the networks that an operator assigned here. Other DHCP follows the guests."""
        agent = self._host.agent(DHCP_AGENT)
        if agent is None:
            return []
        path, outcomes = f"{NETWORK}/agents/{agent['id']}/dhcp-networks", []
        for network in (await self._api.call("GET", path))["networks"]:
            outcome = Outcome("DHCP for network", network["id"], network["name"], "rescheduling")
            self._echo(outcome.label)
            try:
                target = "" if self._options.dry_run else await self._move_network(path, network)
            except RingstackError as error:
                outcomes.append(self._finish(outcome, problem=error.message))
                continue
            if target is None:
                self._echo("  nothing to move: other hosts already serve this network")
            else:
                outcomes.append(self._finish(outcome, target=target))
        return outcomes

    async def _move_network(self, agent_path: str, network: Body) -> str | None:
        """Return the hosts that now serve the network, or None if it was not assigned here."""
        listing = await self._api.call("GET", f"{NETWORK}/networks/{network['id']}/dhcp-agents")
        others = [agent for agent in listing["agents"] if agent["host"] != self._host.name]
        if not others:
            others = self._host.other_agents(DHCP_AGENT)[:1]
            if not others:
                raise Conflict("NoAgent", "no other host has a live, enabled DHCP agent")
            path = f"{NETWORK}/agents/{others[0]['id']}/dhcp-networks"
            await self._api.call("POST", path, {"network_id": network["id"]})
        # A conflict means that the network is not assigned to this host. The host then only keeps a
        # DHCP port for live-migrated guests, and their new hosts also answer at its address.
        try:
            await self._api.call("DELETE", f"{agent_path}/{network['id']}")
        except Conflict:
            return None
        return ", ".join(agent["host"] for agent in others)


def _method_for(server: Body) -> str:
    """Return the way to move an idle server, or raise Conflict if its status allows none."""
    status = server["status"]
    if status not in METHODS:
        remedy = REMEDIES.get(status, "repeat the command later")
        raise Conflict("NotMovable", f"a server in the status {status} cannot move: {remedy}")
    return METHODS[status]
