"""The start, reconfiguration and shutdown of HAProxy, etcd and Patroni on one node."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import shutil
import signal
import socket
from abc import ABC, abstractmethod
from collections.abc import Iterable
from pathlib import Path

from core import node_ports, syscalls
from core.errors import RingstackError, Unavailable, describe
from core.installation import Installation
from core.node_ports import node_port
from core.real import RealEnv
from core.rpc.mtls import Trust
from ringstack.noded import wire
from ringstack.noded.database_cluster import configuration, layout, packages, seat_files
from ringstack.noded.database_cluster.local_member import LocalMember
from ringstack.noded.database_cluster.messages import Configure, Enrollment
from ringstack.noded.database_cluster.process import Child, kill_leftovers, stop_postgresql
from ringstack.noded.database_cluster.record import controller_members, read_record
from ringstack.noded.database_cluster.verdict import PRIMARY

log = logging.getLogger("ringstack.database_cluster")

ENROLL_TIMEOUT_S = 10.0
STOP_GRACE_S = 5.0
# The pauses before each search for the sessions of removed nodes. Patroni reloads within seconds.
DISCONNECT_DELAYS_S = (3.0, 7.0, 30.0)
DISCONNECT = """
    SELECT pg_terminate_backend(pid) FROM pg_stat_ssl
    WHERE client_dn NOT IN (SELECT '/CN=' || sys_name FROM pg_ident_file_mappings)"""


async def unresolved_hosts(hosts: Iterable[str]) -> frozenset[str]:
    """Return the hosts that currently have no IP address, for example because DNS is down."""
    unresolved = set()
    for host in hosts:
        try:
            await asyncio.to_thread(socket.getaddrinfo, host.strip("[]"), 0)
        except (OSError, UnicodeError):
            unresolved.add(host)
    return frozenset(unresolved)


class Program(ABC):
    """One of the three programs."""

    def __init__(self, installation: Installation) -> None:
        self.installation = installation
        self.config = installation.config()
        self.trust = Trust(installation.identity)
        assert self.config.cluster_listen is not None
        self.address = self.config.cluster_listen

    @abstractmethod
    async def start(self) -> Child:
        """Start the program.

        Raises:
            Unavailable: A prerequisite is missing. The message is a noun phrase that names it.
        """

    @abstractmethod
    def ports(self) -> dict[str, int]:
        """Return the listening ports by name, for `ringstack status`."""

    @abstractmethod
    async def follow_changes(self, child: Child) -> Child:
        """Apply changes of the membership list, and return the current child."""

    @abstractmethod
    async def stop(self, child: Child) -> None:
        """Stop the program, which may have exited."""

    def require_packages(self, *, is_controller: bool) -> None:
        """Raise Unavailable if a package is missing."""
        if missing := packages.missing_packages(is_controller=is_controller):
            command = "sudo ringstack ha install" + ("" if is_controller else " --proxy-only")
            text = f"the packages {', '.join(missing)}: run `{command}`"
            raise Unavailable("NoPackages", text)


class HaProxy(Program):
    """The proxy through which a node reaches the PostgreSQL primary."""

    _inputs: object = None
    _unresolved: frozenset[str] = frozenset()  # HAProxy resolves host names only at its start.

    async def start(self) -> Child:
        self.require_packages(is_controller=False)
        record = read_record(self.installation) or await self._enroll()
        controllers = controller_members(record, self.trust.membership())
        self._inputs = record.cluster, controllers
        self._unresolved = await unresolved_hosts(
            layout.host_of(each.address) for each in controllers
        )
        # Anonymous files need no directory that the unprivileged user can enter.
        descriptors = authority, settings = (
            syscalls.memfd_create("ca"),
            syscalls.memfd_create("settings"),
        )
        try:
            os.write(authority, record.cluster.authorities[layout.MEMBER].encode())
            text = configuration.haproxy_settings(
                self.address, controllers, f"/proc/self/fd/{authority}"
            )
            os.write(settings, text.encode())
            account = seat_files.daemon_account(self.installation, "nobody")
            command = ["haproxy", "-db", "-f", f"/proc/self/fd/{settings}"]
            return Child(command, account, pass_fds=descriptors)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    async def _enroll(self) -> layout.Record:
        """Obtain the client certificate of a node that has just joined."""
        from ringstack.noded.database_cluster import certificates, steps
        from ringstack.noded.database_cluster.node_client import NodeClient

        public_key = certificates.ensure_key(self.installation, layout.CLIENT)
        client, membership = NodeClient(RealEnv(), self.installation), self.trust.membership()
        names, reason = membership.controllers or (membership.keeper,), "no controller is listed"
        for member in filter(None, map(membership.member, names)):
            try:
                enrollment = await client.call(
                    member, wire.DATABASE_ENROLL, public_key, Enrollment, ENROLL_TIMEOUT_S
                )
            except RingstackError as error:
                reason = error.message
                continue
            step = Configure(enrollment.cluster, {layout.CLIENT: enrollment.certificate})
            steps.configure(self.installation, step)
            return layout.Record(enrollment.cluster)
        raise Unavailable("NoCertificate", f"a certificate from a controller node ({reason})")

    def ports(self) -> dict[str, int]:
        return {"database": node_port(self.address, node_ports.DATABASE_PROXY)}

    async def follow_changes(self, child: Child) -> Child:
        record, membership = read_record(self.installation), self.trust.membership()
        if record is None or (
            self._inputs == (record.cluster, controller_members(record, membership))
            and self._unresolved == await unresolved_hosts(self._unresolved)
        ):
            return child
        # A graceful reload would leave old connections without health checks.
        log.info("restarting HAProxy, because the controllers or their addresses have changed")
        await self.stop(child)
        return await self.start()

    async def stop(self, child: Child) -> None:
        await child.stop(STOP_GRACE_S)


class SeatProgram(Program):
    """A program that only controller nodes run."""

    record: layout.Record
    site: configuration.Site

    async def prepare(self) -> None:
        """Set `record` and `site`, and copy the certificates. Raises Unavailable."""
        self.require_packages(is_controller=True)
        record, name = read_record(self.installation), self.config.node
        member = self.trust.membership().member(name)
        if record is None or record.seat is None or member is None:
            raise Unavailable("NoSeat", "this node's membership of the database cluster")
        directory = seat_files.seat_directory(self.installation, record)
        if seat_files.has_lost_files(self.installation, record):
            raise Unavailable(
                "FilesLost",
                f"its lost files in {directory}: mount their disk, or run `ringstack ha replace "
                f"{name} {name}` on another controller node. If all controllers have lost "
                "their files, run `ringstack backup restore --database-only`",
            )
        host = layout.host_of(self.address).strip("[]")
        addresses = await asyncio.to_thread(socket.getaddrinfo, host, 0, type=socket.SOCK_STREAM)
        # IPv4 comes first, as it does for HAProxy.
        bind_host = str(min(addresses, key=lambda entry: entry[0])[4][0])
        bind_host = f"[{bind_host}]" if ":" in bind_host else bind_host
        self.record = record
        self.site = configuration.Site(member, bind_host, str(directory), record.seat)
        seat_files.copy_certificates(self.installation, record)


class Etcd(SeatProgram):
    """The store of Patroni's leader lock and of its list of synchronous standbys."""

    async def start(self) -> Child:
        await self.prepare()
        controllers = controller_members(self.record, self.trust.membership())
        # With more threads, an idle etcd spends much of its time in waking them.
        command = [
            "env",
            "GOMAXPROCS=1",
            "etcd",
            *configuration.etcd_arguments(self.site, controllers),
        ]
        return Child(command, seat_files.daemon_account(self.installation))

    def ports(self) -> dict[str, int]:
        offsets = {"client": node_ports.ETCD_CLIENT, "peer": node_ports.ETCD_PEER}
        return {name: node_port(self.address, offset) for name, offset in offsets.items()}

    async def follow_changes(self, child: Child) -> Child:
        return child  # etcd replicates its own member list.

    async def stop(self, child: Child) -> None:
        """Switch over if this node has the PostgreSQL primary, and then stop etcd.

        The supervisor stops etcd before Patroni. Otherwise the last controller of a cloud that is
        shutting down could record that it has no standby, and only that node could start again.
        """
        if child.status is None:
            try:
                member = LocalMember(self.installation)
                state = await member.postgresql_state()
                # With one standby, the new primary could not commit.
                if state.role == PRIMARY and len(state.standbys) >= layout.CONTROLLER_COUNT - 1:
                    log.info("moving the PostgreSQL primary to another node")
                    await member.switch_over(self.config.node)
            except (RingstackError, OSError) as error:
                log.warning("stopping without a switchover: %s", describe(error))
        await child.stop(STOP_GRACE_S)


class Patroni(SeatProgram):
    """The process that runs PostgreSQL and promotes a standby."""

    _settings = b""
    _mappings: frozenset[tuple[str, str]] = frozenset()
    _disconnecting: asyncio.Task[None] | None = None

    async def start(self) -> Child:
        await self.prepare()
        version = self.record.cluster.postgresql_version
        if version not in packages.postgresql_versions():
            raise Unavailable("NoPackages", f"the package postgresql-{version}")
        settings = self.site.path(configuration.PATRONI_FILE)
        await kill_leftovers(str(packages.PATRONI_PROGRAM), settings)
        data = Path(self.site.path(configuration.POSTGRESQL_DATA))
        if not await stop_postgresql(data):
            raise Unavailable("Leftover", "the exit of an earlier PostgreSQL server")
        self._clean_data_directory(data)
        # Patroni exits if etcd reports no cluster version, which a new member does for a moment.
        is_new = not (data / "PG_VERSION").exists()
        if is_new and not await LocalMember(self.installation).has_etcd_version():
            raise Unavailable("NoEtcd", "the first election of the etcd cluster")
        self._write_settings()
        account = seat_files.daemon_account(self.installation)
        return Child([str(packages.PATRONI_PROGRAM), settings], account, orphan_signal="TERM")

    @staticmethod
    def _clean_data_directory(data: Path) -> None:
        if data.is_symlink() or not data.is_dir():
            return
        # After a reboot, another process can have the recorded PID.
        (data / "postmaster.pid").unlink(missing_ok=True)
        # Patroni does not recover from an interrupted copy, which lacks this last file.
        if any(data.iterdir()) and not (data / "global" / "pg_control").exists():
            incomplete = data.with_suffix(".incomplete")
            log.warning("moving an incomplete copy of the database to %s", incomplete)
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(incomplete)
            data.rename(incomplete)

    def _write_settings(self) -> bool:
        """Write Patroni's configuration, and return True if it has changed."""
        record, membership = read_record(self.installation), self.trust.membership()
        if record is not None and record.seat is not None and record.seat.id == self.site.seat.id:
            self.site = self.site._replace(seat=record.seat)
        mappings = configuration.user_mappings(
            layout.controllers_of(self.record.cluster, membership),
            [member.name for member in membership.members],
        )
        settings = configuration.patroni_settings(self.site, str(self._programs()), mappings)
        document = json.dumps(settings, indent=2).encode()  # JSON is valid YAML.
        if document == self._settings:
            return False
        seat_files.write_file(Path(self.site.directory), configuration.PATRONI_FILE, document)
        if self._mappings - set(mappings):
            if self._disconnecting is not None:
                self._disconnecting.cancel()
            self._disconnecting = asyncio.create_task(self._disconnect_removed_nodes())
        self._settings, self._mappings = document, frozenset(mappings)
        return True

    def _programs(self) -> Path:
        return packages.postgresql_programs(self.record.cluster.postgresql_version)

    async def _disconnect_removed_nodes(self) -> None:
        """End the sessions of removed nodes, because PostgreSQL checks only new connections."""
        host, _, port = self.site.listen(node_ports.POSTGRESQL).rpartition(":")
        variables = {
            "PGHOST": host.strip("[]"),
            "PGPORT": port,
            "PGUSER": layout.SUPERUSER,
            "PGSSLMODE": "verify-ca",
            "PGSSLROOTCERT": self.site.path(configuration.AUTHORITY),
            "PGSSLCERT": self.site.path(configuration.CERTIFICATE),
            "PGSSLKEY": self.site.path(configuration.KEY),
        }
        command = ["env", *(f"{name}={value}" for name, value in variables.items())]
        command += [str(self._programs() / "psql"), "-qXt", "-o", os.devnull, "-c", DISCONNECT]
        for delay_s in DISCONNECT_DELAYS_S:
            await asyncio.sleep(delay_s)
            client = Child(command, seat_files.daemon_account(self.installation))
            if not await client.wait(STOP_GRACE_S):
                await client.stop(0)

    def ports(self) -> dict[str, int]:
        offsets = {"rest": node_ports.PATRONI, "postgresql": node_ports.POSTGRESQL}
        return {name: node_port(self.address, offset) for name, offset in offsets.items()}

    async def follow_changes(self, child: Child) -> Child:
        # SIGHUP would end a Patroni that has not yet installed its handler.
        if child.handles(signal.SIGHUP) and self._write_settings():
            child.send_signal(signal.SIGHUP)
        return child

    async def stop(self, child: Child) -> None:
        # Patroni's own shutdown would wait for the etcd that has just stopped.
        await child.stop(0)
        if not await stop_postgresql(Path(self.site.path(configuration.POSTGRESQL_DATA))):
            log.error("PostgreSQL did not stop")
