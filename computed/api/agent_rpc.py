"""Internal API for host agents: desired state, state reports and guest metadata.

Only cloud services may call these endpoints (`role:service`). A host's agents may act only for
their own host.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict

import msgspec
import sqlalchemy as sa

from computed.contract import DesiredHostState, FirmwareVariables, HostReport
from computed.db import hosts, live_migrations, servers
from computed.guest import metadata
from computed.guest.metadata import MetadataInputs
from computed.hostsync import desired_state, observed_state
from computed.jobs import devices
from computed.scheduler import select_host
from computed.service import Service
from computed.tables import server as tables
from computed.tables.server import ServerRow
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict, forbidden
from core.api.route import Route
from core.decoding import DECODE_ERRORS
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

WAIT_S_MAX = 60.0
POLL_EVERY_S = 2.0
HOST_CHARS = 255
METADATA_DEPTH_MAX = 8
PASSWORD_BYTES_MAX = 1020
FIRMWARE_BYTES_MAX = 1 << 20  # Fits a 0.5 MiB file encoded as JSON.


class HostAgentApi:
    """Handlers for requests from host agents."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database
        self._report_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)  # Keyed by host name.

    def routes(self) -> list[Route]:
        """Return the routes, with one metadata route for each supported path depth."""
        host_rule, metadata_rule = "ringstack:compute:host", "ringstack:compute:metadata"
        route_list = [
            Route("GET", "/host/{host}", host_rule, self.poll_desired_state),
            Route("POST", "/host/{host}", host_rule, self.receive_report, 204, audit="none"),
            Route("POST", "/host/{host}/shutdown", host_rule, self.record_shutdown, 204),
            Route("GET", "/host/{host}/firmware/{server_id}", host_rule, self.firmware),
            Route(
                "PUT",
                "/host/{host}/firmware/{server_id}",
                host_rule,
                self.save_firmware,
                204,
                body_bytes_max=FIRMWARE_BYTES_MAX,
            ),
            Route("GET", "/why/{server_id}", "ringstack:compute:console", self.explain_scheduling),
        ]
        path = "/metadata/{port_id}"
        for depth in range(METADATA_DEPTH_MAX):
            route_list.append(Route("GET", path, metadata_rule, self.metadata))
            path += f"/{{s{depth}}}"
        session_route = "/metadata/{port_id}/latest/api/token"
        route_list.append(Route("PUT", session_route, metadata_rule, self.metadata, audit="none"))
        credential_route = "/metadata/{port_id}/openstack/{version}/password"
        route_list.append(Route("GET", credential_route, metadata_rule, self.password))
        route_list.append(Route("POST", credential_route, metadata_rule, self.set_password, 200))
        return route_list

    async def poll_desired_state(self, call: ApiRequest) -> ApiResponse:
        """Long-poll for the desired state of all servers on a host.

        Respond as soon as the version of the desired state differs from the `seen` query parameter,
        or after `wait_s` seconds.
        """
        host = _authorized_host(call)
        known_version = call.query.get("seen") or ""
        remaining_s = _parse_wait_s(call.query.get("wait_s"))
        feed = self._service.desired_state_changed.of(host)
        while True:
            mark = feed.mark
            host_state = await desired_state.prepare_to_send(self._service, host, known_version)
            if host_state.version != known_version or remaining_s <= 0:
                return _json(host_state)
            # Poll as well, because a change by another process that shares the database does not
            # wake this one.
            step_s = remaining_s if self._database.sqlite else min(POLL_EVERY_S, remaining_s)
            await feed.wait(step_s, mark)
            remaining_s -= step_s

    async def receive_report(self, call: ApiRequest) -> None:
        """Record the observed state that a host reports."""
        host = _authorized_host(call)
        try:
            report = msgspec.json.decode(call.raw, type=HostReport)
        except DECODE_ERRORS as error:
            raise bad_request(f"The report is malformed: {error}") from None
        if not host or len(host) > HOST_CHARS or report.capacity.memory_mb < 0:
            raise bad_request("The host name or the reported capacity is invalid.")
        async with self._report_locks[
            host
        ]:  # Serialize reports per host, or an older report could overwrite a newer one.
            async with self._database.read() as db:
                if not await observed_state.needs_write(db, self._service, host, report):
                    return
            async with self._database.write() as db:
                await observed_state.apply_report(db, self._service, host, report)

    async def record_shutdown(self, call: ApiRequest) -> None:
        """Record that a host is shutting down cleanly, which delays automatic evacuation."""
        name = _authorized_host(call)
        async with self._database.write() as db:
            if row := await hosts.get_by_name(db, name):
                shutdown_us = max(self._service.now_us(), row["heartbeat_us"])
                await rows.update(db, hosts.TABLE, row["id"], {"shutdown_us": shutdown_us})

    async def firmware(self, call: ApiRequest) -> ApiResponse:
        """Return a server's stored UEFI variables to the host that now runs it."""
        async with self._database.read() as db:
            row = await rows.by_id(db, servers.FIRMWARE, await _server_id_on_caller_host(db, call))
        return _json(FirmwareVariables(row["variables"] if row else b""))

    async def save_firmware(self, call: ApiRequest) -> None:
        """Store a server's UEFI variables, as sent by its current host."""
        _authorized_host(call)  # Reject unauthorized callers before parsing the body.
        try:
            uefi_state = msgspec.json.decode(call.raw, type=FirmwareVariables)
        except DECODE_ERRORS as error:
            raise bad_request(f"The request body is malformed: {error}") from None
        async with self._database.write() as db:
            server_id = await _server_id_on_caller_host(db, call)
            await rows.delete(db, servers.FIRMWARE, servers.FIRMWARE.c.id == server_id)
            await rows.insert(
                db, servers.FIRMWARE, {"id": server_id, "variables": uefi_state.variables}
            )

    async def metadata(self, call: ApiRequest) -> ApiResponse:
        """Return the metadata document for the guest attached to a port."""
        call.allow()
        async with self._database.read() as db:
            row = await self._get_server_by_port(db, call)
            disks = await servers.get_disks(db, row["id"])
            nics = await servers.get_nics(db, row["id"])
            addresses = await devices.get_addresses(db, self._service, nics)
            # Clients can change the groups of a port through the Networking API.
            groups = await self._service.networks.groups_of(
                db, self._service.context(), list(addresses)
            )
        row["security_groups"] = sorted(set[str]().union(*groups.values()))
        segments = [
            call.variables[f"s{depth}"]
            for depth in range(METADATA_DEPTH_MAX)
            if f"s{depth}" in call.variables
        ]
        inputs = MetadataInputs(row, disks, nics, addresses)
        segments = [part for part in "/".join(segments).split("/") if part]
        if self._service.ec2_metadata and segments[:1] != ["openstack"]:
            response: ApiResponse = await self._service.ec2_metadata[0](call, segments, inputs)
            return response
        seed = self._service.env.random_bytes(metadata.SEED_BYTES)
        document = metadata.render_path("/".join(segments), inputs, seed)
        if document is None or call.request.method == "PUT":
            raise Fault(404, "No metadata exists at this path.")
        content_type = (
            "application/json" if segments and segments[-1].endswith(".json") else "text/plain"
        )
        return ApiResponse(document, headers=(("Content-Type", content_type),))

    async def explain_scheduling(self, call: ApiRequest) -> JsonObject:
        """Explain why a server was scheduled to its host, or why no host was found."""
        call.allow()
        async with self._database.read() as db:
            server = await servers.get(db, call.variables["server_id"])
            row = await select_host.get_result(db, server["id"])
            host_count = len(await hosts.list_all(db))
        reasons = [] if row is None else row["reasons"]
        return {
            "server_id": server["id"],
            "host": server["host"],
            "fault": server["fault"],
            "reasons": [
                dict(zip(("host", "filter", "why"), reason, strict=True)) for reason in reasons
            ],
            "host_count": host_count,
        }

    async def _get_server_by_port(self, db: Connection, call: ApiRequest) -> ServerRow:
        """Return the server attached to the port in the path, or raise Fault 404."""
        where = tables.nic.c.port_id == call.variables["port_id"]
        nic = await rows.fetch_one(db, sa.select(tables.nic).where(where))
        if nic is None:
            raise Fault(404, "No server is attached to this port.")
        return await servers.get(db, nic["server_id"])

    async def password(self, call: ApiRequest) -> ApiResponse:
        """Return the password that the guest has set, or an empty body if there is none.

        An empty body signals to Windows guests (cloudbase-init) that they may set one.
        """
        call.allow()
        async with self._database.read() as db:
            row = await self._get_server_by_port(db, call)
        content_type = ("Content-Type", "text/plain")
        return ApiResponse((row["password"] or "").encode(), headers=(content_type,))

    async def set_password(self, call: ApiRequest) -> ApiResponse:
        """Store the encrypted password that a guest generated.

        The password can be set only once, until the user clears it.
        """
        call.allow()
        if not 0 < len(call.raw) <= PASSWORD_BYTES_MAX:
            raise bad_request(f"The password must be 1 to {PASSWORD_BYTES_MAX} bytes long.")
        async with self._database.write() as db:
            row = await self._get_server_by_port(db, call)
            if row["password"]:
                raise conflict("The password is already set.")
            text = call.raw.decode("utf-8", "replace")
            await servers.update(db, self._service, row["id"], password=text)
        return ApiResponse(b"", headers=(("Content-Type", "text/plain"),))


def _authorized_host(call: ApiRequest) -> str:
    """Return the host in the path; raise Fault 403 unless the caller may act for it."""
    call.allow()
    host = call.variables["host"]
    if not call.identity.may_act_for(host):
        raise forbidden("A host cannot act on behalf of another host.")
    return host


async def _server_id_on_caller_host(db: Connection, call: ApiRequest) -> str:
    """Return the server ID in the path after checking that it is on the caller's host.

    The target of the server's live migration may also read.

    Raises:
        Fault: 403 if the caller may not act for the host, or 404 if the server is not on it.
    """
    host, server_id = _authorized_host(call), call.variables["server_id"]
    server = await servers.get(db, server_id)
    incoming = await live_migrations.of_server(db, server) if call.route.method == "GET" else None
    if host not in {server["host"], incoming and incoming["target"]}:
        raise Fault(404, f"Server {server_id} is not on this host.")
    return server_id


def _parse_wait_s(text: str | None) -> float:
    try:
        return min(WAIT_S_MAX, max(0.0, float(text or 0)))
    except ValueError:
        raise bad_request("wait_s must be a number of seconds.") from None


def _json(payload: DesiredHostState | FirmwareVariables) -> ApiResponse:
    return ApiResponse(
        msgspec.json.encode(payload), headers=(("Content-Type", "application/json"),)
    )
