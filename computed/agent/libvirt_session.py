"""Calls to libvirtd, each with its own thread and connection.

A call to a hung QEMU process never returns, and libvirtd soon stops serving the other calls of the
same connection. Calls therefore share no thread and no connection.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from types import ModuleType
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from computed.agent import libvirt_loader, nbd_connection
from computed.agent.domain_xml import disks_without_reconnect
from core.errors import NotFound, Refused, RingstackError, Unavailable

T = TypeVar("T")

GUEST_CALLS_MAX = 4  # Concurrent calls for one guest.
IDLE_CONNECTIONS_MAX = 8
HUNG_CHECK_S = 1.0


class LibvirtSession:
    """The connections of one agent.

    The caller keeps `hung_ids` up to date: it holds the servers whose QEMU does not respond.
    """

    def __init__(self, uri: str) -> None:
        self.uri = uri
        self.libvirt: ModuleType = libvirt_loader.load()
        # Do not print errors, because they are also raised.
        self.libvirt.registerErrorHandler(lambda _context, _error: None, None)
        self.hung_ids: set[str] = set()
        self._idle = deque[Any](maxlen=IDLE_CONNECTIONS_MAX)  # A dropped connection closes itself.
        self._thread = threading.local()
        self._guest_slots = WeakValueDictionary[str, asyncio.Semaphore]()

    def run(self, func: Callable[[], T]) -> asyncio.Future[T]:
        """Start a blocking call in a new thread, which does not delay the exit of the process.

        Errors from libvirt are converted to NotFound, Refused or Unavailable.
        """
        future = Future[T]()
        future.set_running_or_notify_cancel()

        def call() -> None:
            try:
                future.set_result(func())
            except self.libvirt.libvirtError as error:
                future.set_exception(self._translate_error(error))
            except Exception as error:
                future.set_exception(error)
            if (connection := vars(self._thread).pop("connection", None)) is not None:
                self._idle.append(connection)

        threading.Thread(target=call, name="libvirt", daemon=True).start()
        return asyncio.wrap_future(future)

    async def run_on_guest(self, server_id: str, func: Callable[[Any], T]) -> T:
        """Run a call that may wait for QEMU, and pass it the server's libvirt domain.

        Raises:
            Unavailable: QEMU does not respond. A call that has started may still complete later.
        """
        async with self._guest_slots.setdefault(server_id, asyncio.Semaphore(GUEST_CALLS_MAX)):
            self._check_responds(server_id)
            call = self.run(lambda: func(self.domain(server_id)))
            try:
                while not (await asyncio.wait([call], timeout=HUNG_CHECK_S))[0]:
                    self._check_responds(server_id)
                return call.result()
            finally:
                call.cancel()

    def _check_responds(self, server_id: str) -> None:
        if server_id in self.hung_ids:
            text = "the server's QEMU process does not respond; hard-reboot the server"
            raise Unavailable("GuestHung", text)

    def _translate_error(self, error: Any) -> RingstackError:
        code, message = error.get_error_code(), str(error.get_error_message())
        libvirt = self.libvirt
        if code == libvirt.VIR_ERR_NO_DOMAIN:
            return NotFound("NoMachine", message)
        if code in {libvirt.VIR_ERR_XML_ERROR, libvirt.VIR_ERR_CONFIG_UNSUPPORTED}:
            return Refused("BadMachine", message)
        return Unavailable("Hypervisor", message)

    def connect(self) -> Any:
        """Return the libvirt connection of the current call. Call this only inside `run`."""
        connection = getattr(self._thread, "connection", None)
        while connection is None or not connection.isAlive():
            try:
                connection = self._idle.pop()
                connection.getLibVersion()  # Only a call detects that libvirtd has restarted.
            except IndexError:
                connection = self.libvirt.open(self.uri)
            except self.libvirt.libvirtError:
                connection = None
        self._thread.connection = connection
        return connection

    def domain(self, server_id: str) -> Any:
        """Return the libvirt domain of a server. Call this only inside `run`."""
        return self.connect().lookupByUUIDString(server_id)

    def close(self) -> None:
        """Close the idle connections. libvirtd completes the running calls on its own."""
        self._idle.clear()


def enable_reconnect(domain: Any, attachment_id: str | None = None) -> None:
    """Make one disk of an active guest, or all its disks, survive a restart of the block daemon."""
    monitor = partial(libvirt_loader.monitor_command, domain)
    for disk in disks_without_reconnect(domain.XMLDesc()):
        if attachment_id in {None, disk.attachment_id}:
            nbd_connection.replace_connection(monitor, disk)
