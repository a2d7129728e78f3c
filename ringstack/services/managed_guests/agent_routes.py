"""The routes to which the gateway forwards the requests of agents.

The gateway names the port that a request came from. The request must also have the token of the
guest at that port, because a network's owner can spoof a port's address.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from typing import Annotated

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.decoding import DECODE_ERRORS
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.managed_guests import certificates
from ringstack.services.managed_guests.contract import GATEWAY_ADDRESS
from ringstack.services.managed_guests.service import GATEWAY_RULE, Service
from ringstack.services.managed_guests.tables import GuestRow, guest

LONG_POLL_S = 25.0
RECHECK_S = 1.0  # The interval at which a long poll looks for the changes of other API processes.
REPORT_BYTES_MAX = 64 << 10
OBSERVED_DEPTH_MAX = 16
UNCHANGED_REPORT_US = 5_000_000  # An unchanged report is stored at most once in this time.


class Report(msgspec.Struct):
    """An agent's report. `managed_guests.contract.Guest` describes the fields."""

    boot_id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f-]{1,64}\Z")]
    applied_generation: Annotated[int, msgspec.Meta(ge=0)]
    failed_generation: int
    error: Annotated[str, msgspec.Meta(max_length=2000)]
    observed: JsonObject


def token_digest(token: str) -> str:
    """Return the form in which a guest's token is stored."""
    return hashlib.sha256(token.encode()).hexdigest()


def _is_shallow(value: object, depth: int) -> bool:
    if not isinstance(value, dict | list):
        return True
    children = value.values() if isinstance(value, dict) else value
    return depth > 0 and all(_is_shallow(child, depth - 1) for child in children)


class AgentRoutes(Component[Service]):
    """The handlers for the gateway's requests."""

    def routes(self) -> list[Route]:
        """Return the routes."""
        rule, port = GATEWAY_RULE, "/ports/{port_id}"
        report = Route("POST", f"{port}/report", rule, self.report, 204, audit="none")
        return [
            Route("GET", "/gateway-certificate", rule, self.gateway_certificate),
            Route("GET", f"{port}/agent.pyz", rule, self.bundle),
            Route("GET", f"{port}/desired", rule, self.poll),
            report._replace(body_bytes_max=REPORT_BYTES_MAX),
        ]

    async def gateway_certificate(self, call: ApiRequest) -> JsonObject:
        """Return a new key and certificate for a host's gateway."""
        call.allow()
        addresses = (GATEWAY_ADDRESS, "127.0.0.1")
        key, certificate = await certificates.issue(
            self._service, certificates.GATEWAY, "gateway", addresses
        )
        return {"key": key, "certificate": certificate}

    async def bundle(self, call: ApiRequest) -> ApiResponse:
        """Return the agent's zip application."""
        # Only clouds with guests need `zipfile`.
        from ringstack.services.managed_guests.bundle import agent_bundle

        async with self._database.read() as db:
            await _authenticated_guest(db, call)
        return ApiResponse(agent_bundle(), headers=(("Content-Type", "application/zip"),))

    async def poll(self, call: ApiRequest) -> ApiResponse:
        """Return the desired state once its generation differs from `seen`, or 204 on timeout."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + LONG_POLL_S
        notifier = self._service.desired_changed.of(call.variables["port_id"])
        while True:
            mark = notifier.mark
            async with self._database.read() as db:
                row = await _authenticated_guest(db, call)
            if str(row["generation"]) != call.query.get("seen"):
                desired = self._service.vault.decrypt(f"guest/{row['id']}", row["desired"])
                return ApiResponse(
                    {"generation": row["generation"], "desired": msgspec.json.decode(desired)}
                )
            if (wait_s := deadline - loop.time()) <= 0:
                return ApiResponse(status=204)
            await notifier.wait(wait_s if self._database.sqlite else min(wait_s, RECHECK_S), mark)

    async def report(self, call: ApiRequest) -> None:
        """Store an agent's report."""
        async with self._database.read() as db:
            row = await _authenticated_guest(db, call)
        try:
            report = msgspec.json.decode(call.raw, type=Report)
        except (*DECODE_ERRORS, UnicodeError) as error:
            raise bad_request(f"The report is malformed: {error}") from None
        if report.applied_generation > row["generation"]:
            raise bad_request("The report names a generation that does not exist.")
        if not _is_shallow(report.observed, OBSERVED_DEPTH_MAX):
            raise bad_request("The observed state is nested too deeply.")
        is_current = report.failed_generation == row["generation"]
        changes: Partial[GuestRow] = {
            "boot_id": report.boot_id,
            "applied_generation": report.applied_generation,
            "error": report.error.replace("\0", "") if is_current else "",
            "observed": msgspec.json.encode(report.observed).decode(),
        }
        now_us, has_changed = self._service.now_us(), not changes.items() <= row.items()
        if not has_changed and 0 <= now_us - row["reported_us"] < UNCHANGED_REPORT_US:
            return
        async with self._database.write() as db:
            if (await _authenticated_guest(db, call))["generation"] != row["generation"]:
                changes["error"] = ""
            changes["reported_us"] = now_us
            await rows.update(db, guest, row["id"], changes)
        for wake in self._service.report_observers if has_changed else ():
            wake(row["id"])


async def _authenticated_guest(db: Connection, call: ApiRequest) -> GuestRow:
    """Return the guest at the request's port, or raise Fault 401 unless the token is its own."""
    call.allow()
    row = await rows.first_by(db, guest, port_id=call.variables["port_id"])
    digest = token_digest(call.request.header("x-guest-token") or "")
    if row is None or not hmac.compare_digest(row["token_digest"], digest):
        raise Fault(401, "The token does not belong to a guest at this port.")
    return row
