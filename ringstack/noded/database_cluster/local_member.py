"""Client of the etcd and Patroni on this controller, through their HTTP APIs."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
import ssl
from typing import Any, NamedTuple

import msgspec

from core import node_ports
from core.errors import Refused, Unavailable, describe
from core.installation import Installation
from core.rpc.mtls import Trust
from ringstack.noded.database_cluster.configuration import endpoint, etcd_endpoint
from ringstack.noded.database_cluster.layout import MEMBER
from ringstack.noded.database_cluster.record import authority_path, certificate_path, key_path
from ringstack.noded.database_cluster.verdict import PRIMARY, STANDBY, ControllerHealth

QUERY_TIMEOUT_S = 2.0
CHANGE_TIMEOUT_S = 25.0  # Patroni waits up to 20 seconds for the result of a switchover.


class EtcdMember(NamedTuple):
    """An entry of etcd's member list. `name` is empty until the member has started."""

    id: str
    name: str
    peer_url: str


class LocalMember:
    """The client. The constructor raises Refused if this node has no member certificate.

    Unless stated otherwise, methods raise Unavailable if a daemon is down or rejects the request.
    """

    def __init__(self, installation: Installation) -> None:
        member = Trust(installation.identity).membership().member(installation.config().node)
        if member is None or not certificate_path(installation, MEMBER).exists():
            raise Refused("NotController", "this node is not a controller node")
        self.member = member
        self.tls = ssl.create_default_context(cafile=authority_path(installation, MEMBER))
        self.tls.load_cert_chain(
            certificate_path(installation, MEMBER), key_path(installation, MEMBER)
        )
        self._etcd = etcd_endpoint(member)
        self._patroni = endpoint(member, node_ports.PATRONI)

    async def health(self) -> ControllerHealth:
        """Return the state of both daemons, which may be down."""
        etcd, postgresql = await asyncio.gather(self._etcd_state(), self.postgresql_state())
        is_leader, has_quorum, members = etcd
        return msgspec.structs.replace(
            postgresql, is_etcd_leader=is_leader, has_etcd_quorum=has_quorum, etcd_members=members
        )

    async def _etcd_state(self) -> tuple[bool, bool, tuple[str, ...]]:
        try:
            status, members, (health, _) = await asyncio.gather(
                self._call_etcd("maintenance/status", {}),
                self.etcd_members(),
                self._request(self._etcd, "/health"),
            )
        except Unavailable:
            return False, False, ()
        names = tuple(sorted(member.name or member.peer_url for member in members))
        return status.get("leader") == status["header"]["member_id"], health == 200, names

    async def postgresql_state(self) -> ControllerHealth:
        """Return a report without the fields of etcd. Patroni may be down."""
        try:
            status, body = await self._request(self._patroni, "/primary")
            report = json.loads(body)
        except (Unavailable, ValueError):
            return ControllerHealth(self.member.name, state="Patroni does not respond")
        is_running, position = report.get("state") == "running", report.get("xlog", {})
        role = STANDBY if report.get("role") == "replica" else PRIMARY if status == 200 else ""
        return ControllerHealth(
            self.member.name,
            role=role if is_running else "",
            state=report.get("replication_state") or report.get("state", "unknown"),
            timeline=report.get("timeline") or 0,
            wal_bytes=position.get("location") or position.get("replayed_location") or 0,
            standbys={
                standby["application_name"]: standby["sync_state"]
                for standby in report.get("replication", ())
                if standby["state"] == "streaming"
            },
        )

    async def has_etcd_version(self) -> bool:
        """Return True if etcd responds and its members have agreed on the cluster's version."""
        try:
            status, body = await self._request(self._etcd, "/version")
        except Unavailable:
            return False
        return status == 200 and "not_decided" not in body

    async def etcd_members(self) -> list[EtcdMember]:
        """Return the member list of this node's etcd."""
        members = (await self._call_etcd("cluster/member/list", {}))["members"]
        return [
            EtcdMember(member["ID"], member.get("name", ""), member["peerURLs"][0])
            for member in members
        ]

    async def add_etcd_member(self, peer_url: str) -> None:
        """Add a member, which counts towards the size of etcd's quorum immediately."""
        await self._call_etcd("cluster/member/add", {"peerURLs": [peer_url]}, CHANGE_TIMEOUT_S)

    async def remove_etcd_member(self, member_id: str) -> None:
        """Remove a member permanently."""
        await self._call_etcd("cluster/member/remove", {"ID": member_id}, CHANGE_TIMEOUT_S)

    async def switch_over(self, primary: str, candidate: str = "") -> None:
        """Move the PostgreSQL primary away from a node, to `candidate` or to the best standby."""
        request = {"leader": primary} | ({"candidate": candidate} if candidate else {})
        status, body = await self._request(self._patroni, "/switchover", request, CHANGE_TIMEOUT_S)
        if status != 200:
            raise Unavailable("NoSwitchover", f"the switchover failed: {body}")

    async def _call_etcd(
        self, method: str, request: dict[str, Any], timeout_s: float = QUERY_TIMEOUT_S
    ) -> Any:
        status, body = await self._request(self._etcd, f"/v3/{method}", request, timeout_s)
        if status != 200:
            raise Unavailable("EtcdFailed", f"etcd rejected {method}: {body[:300]}")
        return json.loads(body)

    async def _request(
        self,
        address: str,
        path: str,
        request: dict[str, Any] | None = None,
        timeout_s: float = QUERY_TIMEOUT_S,
    ) -> tuple[int, str]:
        def send() -> tuple[int, str]:
            connection = http.client.HTTPSConnection(address, timeout=timeout_s, context=self.tls)
            with contextlib.closing(connection):
                body = None if request is None else json.dumps(request)
                connection.request("GET" if request is None else "POST", path, body)
                response = connection.getresponse()
                return response.status, response.read().decode(errors="replace")

        try:
            return await asyncio.to_thread(send)
        except (OSError, http.client.HTTPException) as error:
            text = f"no response from {address}: {describe(error)}"
            raise Unavailable("NoAnswer", text) from None
