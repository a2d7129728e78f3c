"""A connection to libvirtd, whose blocking calls run in threads."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import ModuleType
from typing import Any, TypeVar

from computed.agent import libvirt_loader, nbd_connection
from computed.agent.domain_xml import disks_without_reconnect
from core.errors import NotFound, Refused, RingstackError, Unavailable

T = TypeVar("T")

THREADS = 4


class LibvirtSession:
    """The connection of one agent. It connects on first use, and again after a failure."""

    def __init__(self, uri: str) -> None:
        self.uri = uri
        self.libvirt: ModuleType = libvirt_loader.load()
        # Do not print errors, because they are also raised.
        self.libvirt.registerErrorHandler(lambda _context, _error: None, None)
        self._default_pool = ThreadPoolExecutor(THREADS, "libvirt")
        self._connection: Any = None

    async def run(self, func: Callable[[], T], pool: ThreadPoolExecutor | None = None) -> T:
        """Run a blocking call in a thread.

        Errors from libvirt are converted to NotFound, Refused or Unavailable.
        """

        def guarded() -> T:
            try:
                return func()
            except self.libvirt.libvirtError as error:
                raise self._translate_error(error) from None

        return await asyncio.get_running_loop().run_in_executor(pool or self._default_pool, guarded)

    def _translate_error(self, error: Any) -> RingstackError:
        code, message = error.get_error_code(), str(error.get_error_message())
        libvirt = self.libvirt
        if code == libvirt.VIR_ERR_NO_DOMAIN:
            return NotFound("NoMachine", message)
        if code in {libvirt.VIR_ERR_XML_ERROR, libvirt.VIR_ERR_CONFIG_UNSUPPORTED}:
            return Refused("BadMachine", message)
        return Unavailable("Hypervisor", message)

    def connect(self) -> Any:
        """Return the libvirt connection. Call this only inside `run`."""
        if self._connection is None or not self._connection.isAlive():
            self._connection = self.libvirt.open(self.uri)
        return self._connection

    def domain(self, server_id: str) -> Any:
        """Return the libvirt domain of a server. Call this only inside `run`."""
        return self.connect().lookupByUUIDString(server_id)

    def close(self) -> None:
        """Wait for the running calls and close the connection."""
        self._default_pool.shutdown(wait=True)
        if self._connection is not None:
            with contextlib.suppress(self.libvirt.libvirtError):
                self._connection.close()


def enable_reconnect(domain: Any, attachment_id: str | None = None) -> None:
    """Make one disk of an active guest, or all its disks, survive a restart of the block daemon."""
    monitor = partial(libvirt_loader.monitor_command, domain)
    for disk in disks_without_reconnect(domain.XMLDesc()):
        if attachment_id in {None, disk.attachment_id}:
            nbd_connection.replace_connection(monitor, disk)
