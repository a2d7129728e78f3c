"""The node daemon's handler of the `DATABASE_*` operations.

Any node may query another, and may request its own client certificate. Only the primary node and
the controllers may change a node, so no other node can obtain a member certificate.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Callable

import msgspec

from core.env import Env
from core.errors import Forbidden, Refused, Unavailable
from core.format_record import is_active
from core.installation import Config, Installation
from core.rpc.mtls import Trust
from ringstack.noded import wire
from ringstack.noded.database_cluster import messages, packages, steps
from ringstack.noded.database_cluster.inspection import inspect_node, supervised_daemons
from ringstack.noded.database_cluster.layout import CLIENT, ETCD, PATRONI, SHARED_FORMAT
from ringstack.noded.database_cluster.local_member import LocalMember
from ringstack.noded.database_cluster.record import read_record
from ringstack.noded.database_cluster.seat_files import seat_directory
from ringstack.noded.database_cluster.verdict import ControllerHealth

log = logging.getLogger("ringstack.noded")


class DatabaseServer:
    """The handler. `config` is the configuration with which the node daemon has started."""

    def __init__(
        self,
        env: Env,
        installation: Installation,
        config: Config,
        trust: Trust,
        step_lock: asyncio.Lock,
    ) -> None:
        self._env = env
        self._installation = installation
        self._config = config
        self._trust = trust
        self._step_lock = step_lock

    async def handle(
        self, operation: int, peer: str | None, body: bytes, drop_connections: Callable[[], None]
    ) -> object:
        """Perform an operation for a node, or for a local command if `peer` is None.

        Returns:
            The reply, which is not yet encoded.

        Raises:
            RingstackError: The operation is not permitted or has failed.
            OSError: A file cannot be read or written.
        """
        caller = peer or self._config.node
        if operation == wire.DATABASE_INSPECT:
            arguments = (self._installation, self._config, self._env.wall_us())
            return inspect_node(*arguments, is_controller=wire.decode(body, bool))
        if operation == wire.DATABASE_HEALTH:
            return await self._health()
        if operation == wire.DATABASE_ENROLL:
            return await asyncio.to_thread(self._enroll, caller, wire.decode(body, bytes))
        membership = self._trust.membership()
        if caller not in {membership.keeper, *membership.controllers}:
            raise Forbidden("NotController", f"node {caller} is not a controller node")
        if not is_active(self._installation, SHARED_FORMAT):
            raise Refused("OldFormat", f"shared format {SHARED_FORMAT} is not active")
        step = wire.decode(body, messages.StepRequest).step
        log.info("database cluster: step %s from node %s", type(step).__name__, caller)
        if isinstance(step, messages.DropConnections):
            drop_connections()
            return {}
        async with self._step_lock:
            return await asyncio.to_thread(self._perform, step)

    async def _health(self) -> ControllerHealth:
        record = read_record(self._installation)
        if record is None or record.seat is None:
            name = self._config.node
            advice = "repeat the interrupted `ringstack ha` command, or run `ringstack ha replace"
            raise Unavailable("NoSeat", f"it has no database member: {advice} {name} {name}`")
        daemons = supervised_daemons(self._installation)
        for name in (ETCD, PATRONI):
            if daemons.get(name, "").startswith("waiting"):
                raise Unavailable("Waiting", f"{name} is {daemons[name]}")
        report = await LocalMember(self._installation).health()
        is_unfinished = record.seat.is_founder and not record.seat.is_established
        if is_unfinished and self._trust.membership().controllers:
            problem = "`ringstack ha enable` or `backup restore` has not finished there: repeat it"
            report = msgspec.structs.replace(report, problem=report.problem or problem)
        disk = shutil.disk_usage(seat_directory(self._installation, record))
        return msgspec.structs.replace(report, free_bytes=disk.free, size_bytes=disk.total)

    def _enroll(self, caller: str, public_key: bytes) -> messages.Enrollment:
        # Imports the certificate library.
        from ringstack.noded.database_cluster import certificates

        record, member = read_record(self._installation), self._trust.membership().member(caller)
        if record is None or member is None:
            raise Refused("NotController", "this node cannot issue database certificates")
        certificate = certificates.issue(self._installation, CLIENT, member, public_key)
        return messages.Enrollment(record.cluster, certificate)

    def _perform(self, step: messages.Step) -> dict[str, bytes]:
        from ringstack.noded.database_cluster import certificates

        installation = self._installation
        match step:
            case messages.CreateKeys():
                return {kind: certificates.ensure_key(installation, kind) for kind in step.kinds}
            case messages.Install():
                packages.install(log.info, is_controller=step.is_controller)
            case messages.Configure():
                steps.configure(installation, step)
            case messages.Establish():
                steps.establish(installation, step.seat_id)
            case messages.Vacate():
                steps.vacate(installation, step)
            case messages.UseDatabase():
                steps.use_database(installation, step.cluster_id)
        return {}
