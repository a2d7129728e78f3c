"""Implementation of `computed.contract.Migrator` with libvirt's peer-to-peer migration.

libvirtd and QEMU use only Unix sockets, which the agents connect through `migration_tunnel`. The
sockets are in libvirt's run directory, which has the same path in the mount namespace of every
host's libvirtd.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any

from computed.agent import libvirt_loader, migration_filter
from computed.agent.domain_xml import (
    can_run_while_copied,
    config_drive_path,
    guest_user,
    serial_log,
    with_current_paths,
)
from computed.agent.guest_files import admit_to_disks, guest_file_paths, last_bytes
from computed.agent.libvirt_session import LibvirtSession, enable_reconnect
from computed.agent.libvirtd import Libvirtd, rotated_logs
from computed.agent.migration_filter import MESSAGE_BYTES_MAX, WORD, Expected
from computed.agent.migration_tunnel import ACCEPTED, Stream, Tunnel, closing, connect_unix, splice
from computed.contract import Domain, MemoryProgress, Migration
from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.real import write_durably
from core.runtime.socket_owner import check_listener

CONTROL, MEMORY, CONFIG_DRIVE, CONSOLE_LOG, HAND_OVER = "control", "memory", "drive", "log", "done"
FILE_BYTES_MAX = 64 << 20
LOG_BYTES = 1 << 20
FILE_TIMEOUT_S = 30.0
DOWNTIME_MS = 100  # The guest is paused once the rest of its memory can be copied in this time.
SETTLE_POLL_S = 0.05
CONFIRM_POLL_S = 0.01
# In this phase of its job, libvirt kills the guest, even if libvirtd is restarted meanwhile.
CONFIRMED = re.compile(rb"<job [^>]*async='migration out' phase='confirm3'")
TRANSFERS_MAX = 4
INCOMING = "incoming"  # The directory in which the target's QEMU creates its socket.
# Announcements after 0, 50, 150, 300 and 500 ms.
ANNOUNCE = {
    "execute": "announce-self",
    "arguments": {"initial": 50, "max": 550, "rounds": 5, "step": 50},
}


def _socket_name(server_id: str, channel: str) -> str:
    return f"{server_id}.{channel}"


def _memory_uri(server_id: str) -> str:
    return f"unix:///run/libvirt/{_socket_name(server_id, MEMORY)}"


class LibvirtMigrator:
    """Live migration of the guests of one libvirtd, whose files are in `directory`.

    Call `connect` on a cluster node. Until then, guests can neither be sent nor accepted.
    """

    def __init__(self, session: LibvirtSession, directory: str) -> None:
        self._session, self._directory = session, directory
        self._libvirt = session.libvirt
        self._transfer_slots = asyncio.Semaphore(TRANSFERS_MAX)
        self._transfers: dict[str, asyncio.Future[None]] = {}  # By server ID.
        self._handed_over = deque[str](maxlen=TRANSFERS_MAX)  # The latest migration IDs.
        self._connected: tuple[Tunnel, Libvirtd] | None = None

    def connect(self, tunnel: Tunnel, libvirtd: Libvirtd) -> None:
        """Enable migrations through a tunnel."""
        self._connected = tunnel, libvirtd

    def _tunnel_and_daemon(self) -> tuple[Tunnel, Libvirtd]:
        if self._connected is None:
            raise Refused("NoCluster", "this host is not a node of a cluster")
        return self._connected

    # -- Source -----------------------------------------------------------------------------------

    async def send(self, server_id: str, migration: Migration) -> None:
        tunnel, libvirtd = self._tunnel_and_daemon()
        # The guest may have mounted its config drive, and a new image would have other contents.
        drive = config_drive_path(self._directory, server_id)
        if contents := await asyncio.to_thread(last_bytes, [drive], FILE_BYTES_MAX):
            await self._send_file(migration, CONFIG_DRIVE, contents)
        await self._send_file(migration, CONSOLE_LOG, self._console_log(server_id))
        name = await self._session.run(lambda: self._session.domain(server_id).name())
        status_file = libvirtd.run_directory / "qemu" / f"{name}.xml"
        async with self._transfer_slots, contextlib.AsyncExitStack() as stack:
            for channel in (CONTROL, MEMORY):
                path = libvirtd.run_directory / _socket_name(server_id, channel)
                await stack.enter_async_context(tunnel.expose(migration, channel, path))
            transfer = self._session.run(partial(self._migrate, server_id))
            self._transfers[server_id] = transfer
            await self._hand_over_early(server_id, migration, status_file, transfer)
            try:
                await asyncio.shield(transfer)
            except Unavailable as error:
                text = f"the transfer to host {migration.target} failed: {error.message}"
                raise Unavailable(error.code, text) from None

    async def _hand_over_early(
        self,
        server_id: str,
        migration: Migration,
        status_file: Path,
        transfer: asyncio.Future[None],
    ) -> None:
        """Hand the guest over as soon as libvirt has committed to ending the local copy.

        The migration call returns only after QEMU has exited, which takes seconds for a large
        guest. If the status file's format changes, the hand-over just waits for that.
        """
        while not (await asyncio.wait([transfer], timeout=CONFIRM_POLL_S))[0]:
            if CONFIRMED.search(last_bytes([str(status_file)], FILE_BYTES_MAX)):
                with contextlib.suppress(RingstackError, OSError):  # The caller tries again.
                    await self.hand_over(server_id, migration)
                return

    def _migrate(self, server_id: str) -> None:
        domain = self._session.domain(server_id)
        if not can_run_while_copied(domain.XMLDesc()):
            domain.suspend()
        domain.migrateSetMaxDowntime(DOWNTIME_MS)
        domain.migrateToURI3(
            f"qemu+unix:///system?socket=/run/libvirt/{_socket_name(server_id, CONTROL)}",
            {self._libvirt.VIR_MIGRATE_PARAM_URI: _memory_uri(server_id)},
            migration_filter.FLAGS,
        )

    def _console_log(self, server_id: str) -> bytes:
        path = serial_log(self._directory, server_id)
        return last_bytes([*rotated_logs(path), path], LOG_BYTES)

    async def _send_file(self, migration: Migration, channel: str, contents: bytes) -> None:
        tunnel, _ = self._tunnel_and_daemon()
        async with (
            asyncio.timeout(FILE_TIMEOUT_S),
            closing(await tunnel.connect(migration, channel)) as stream,
        ):
            stream.writer.write(WORD.pack(len(contents)) + contents)
            if await stream.reader.read(1) != ACCEPTED:
                raise Unavailable("NotStored", f"host {migration.target} could not store a file")

    async def progress(self, server_id: str) -> MemoryProgress:
        stats = await self._session.run_on_guest(server_id, lambda domain: domain.jobStats())
        names = ("memory_total", "memory_processed", "memory_remaining")
        return MemoryProgress(*(int(stats.get(name, 0)) for name in names))

    async def settle(self, server_id: str) -> bool:
        while True:
            transfer = self._transfers.get(server_id)
            has_returned = transfer is None or transfer.done()
            try:
                was_sent = await self._session.run_on_guest(server_id, self._abort_job)
            except NotFound:
                was_sent = False
            if was_sent is not None and has_returned:
                if transfer is not None:  # `send` has raised the error, unless it was cancelled.
                    await asyncio.gather(self._transfers.pop(server_id), return_exceptions=True)
                return was_sent
            await asyncio.sleep(SETTLE_POLL_S)

    def _abort_job(self, domain: Any) -> bool | None:
        """Abort a domain's job and return None. Without a job, return True if it was sent."""
        libvirt = self._libvirt
        try:
            if domain.isActive() and domain.jobInfo()[0] != libvirt.VIR_DOMAIN_JOB_NONE:
                domain.abortJob()
                return None
        except libvirt.libvirtError as error:
            if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID:
                raise
            return None  # The job or the guest has just ended.
        migrated = [libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_MIGRATED]
        return list(domain.state()) == migrated

    async def hand_over(self, server_id: str, migration: Migration) -> None:
        if migration.id not in self._handed_over:
            await self._send_file(migration, HAND_OVER, self._console_log(server_id))
            self._handed_over.append(migration.id)

    # -- Target -----------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def accept(
        self,
        domain: Domain,
        migration: Migration,
        on_hand_over: Callable[[], None],
        on_error: Callable[[Exception], None],
    ) -> AsyncIterator[None]:
        (tunnel, libvirtd), server_id = self._tunnel_and_daemon(), domain.server_id
        inactive = self._libvirt.VIR_DOMAIN_XML_INACTIVE
        definition = await self._session.run(
            lambda: self._session.domain(server_id).XMLDesc(inactive)
        )
        incoming = libvirtd.run_directory / _socket_name(server_id, INCOMING)
        memory_uri, user = f"unix:///run/libvirt/{incoming.name}/{MEMORY}", guest_user(server_id)

        def localize(xml: str) -> str:
            files = guest_file_paths(self._directory, server_id)
            admit_to_disks(server_id, (disk.unix_socket for disk in domain.disks))
            local_xml = with_current_paths(xml, domain.disks, files) or xml
            return migration_filter.checked_xml(local_xml, definition)

        async def serve(channel: str, stream: Stream) -> None:
            try:
                if channel == CONTROL:
                    expected = Expected(domain.name, memory_uri, localize)
                    async with closing(await connect_unix(libvirtd.socket)) as daemon:
                        await splice(stream, daemon, partial(_forward_calls, expected))
                elif channel == MEMORY:
                    async with closing(await connect_unix(incoming / MEMORY)) as qemu:
                        check_listener(qemu.writer, user)
                        await splice(stream, qemu)
                else:
                    await self._receive_file(server_id, channel, stream, on_hand_over)
            except RingstackError as error:
                on_error(error)

        incoming.mkdir(mode=0o700, exist_ok=True)
        try:
            os.chown(incoming, user, user)
            async with tunnel.accept(migration, serve):
                yield
        finally:
            shutil.rmtree(incoming, ignore_errors=True)

    async def _receive_file(
        self, server_id: str, channel: str, stream: Stream, on_hand_over: Callable[[], None]
    ) -> None:
        (size,) = WORD.unpack(await stream.reader.readexactly(WORD.size))
        if size > FILE_BYTES_MAX or channel not in {CONFIG_DRIVE, CONSOLE_LOG, HAND_OVER}:
            raise Refused("NotMigration", "the target rejected a file")
        contents = await stream.reader.readexactly(size)
        if channel == CONFIG_DRIVE:
            drive = Path(config_drive_path(self._directory, server_id))
            await asyncio.to_thread(write_durably, drive, contents)
        else:
            if channel == HAND_OVER:
                on_hand_over()
            # The source's log becomes the rotated part of this host's log.
            older_log = Path(rotated_logs(serial_log(self._directory, server_id))[-1])
            older_log.write_bytes(contents)  # noqa: ASYNC240 - must precede the end of `accept`
        stream.writer.write(ACCEPTED)

    async def activate(self, server_id: str, *, resume: bool) -> None:
        def call(domain: Any) -> None:
            if not domain.isActive():
                return
            if resume and domain.state()[0] == self._libvirt.VIR_DOMAIN_PAUSED:
                domain.resume()
            _announce(domain)
            enable_reconnect(domain)

        with contextlib.suppress(NotFound):
            await self._session.run_on_guest(server_id, call)


def _announce(domain: Any) -> None:
    """Make bridges and switches learn the location of a guest's MAC addresses."""
    libvirt_loader.monitor_command(domain, json.dumps(ANNOUNCE))


async def _forward_calls(
    expected: Expected, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Pass the permitted messages of the source's libvirtd to this host's, or raise Refused."""
    with contextlib.suppress(asyncio.IncompleteReadError):
        while True:
            (size,) = WORD.unpack(await reader.readexactly(WORD.size))
            if not WORD.size <= size <= MESSAGE_BYTES_MAX:
                raise Refused("NotMigration", f"the target rejected a call of {size} bytes")
            message = await reader.readexactly(size - WORD.size)
            message = migration_filter.filter_message(message, expected)
            writer.write(WORD.pack(WORD.size + len(message)) + message)
            await writer.drain()
