"""Growable block devices for NBD exports, on kernels without an NBD client.

A loop device reads a file of nbdfuse. Neither NBD nor nbdfuse can change a size, so a relay
announces a huge export, and the loop device's size limit follows the real size. The FUSE export of
QEMU 7.2 is no alternative, because it corrupts concurrent writes.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

from computed.contract import Disk
from tests.support.tool_install import run

DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
READ, WRITE, DISCONNECT, FLUSH = range(4)
REQUEST = struct.Struct(">IHHQQI")  # Magic, flags, command, cookie, offset and length.
REQUEST_MAGIC, REPLY_BYTES = 0x25609513, 16
OLD_STYLE_MAGIC, FIXED_STYLE_WITHOUT_ZEROES, OPTION_EXPORT_NAME = 0x420281861253, 3, 1
FLUSH_TRIM_AND_ZEROES = 0x65
ANNOUNCED_BYTES = 1 << 44
LOOP_SET_STATUS64, LOOP_GET_STATUS64, STATUS_BYTES, SIZE_LIMIT_OFFSET = 0x4C04, 0x4C05, 232, 32
CONNECT_ATTEMPTS, RETRY_S = 300, 0.2


def receive(connection: socket.socket, length: int) -> bytes:
    data = b""
    while len(data) < length:
        if not (chunk := connection.recv(length - len(data), socket.MSG_WAITALL)):
            raise ConnectionError("the NBD peer closed the connection")
        data += chunk
    return data


class Export:
    """An NBD client that sends one request at a time, and reconnects as QEMU does."""

    def __init__(self, disk: Disk) -> None:
        self.disk, self.size = disk, 0
        self._lock = threading.RLock()
        self._socket = socket.socket(socket.AF_UNIX)
        self.connect()

    def close(self) -> None:
        self._socket.close()

    def connect(self) -> None:
        """Replace the connection, and update `size`."""
        name = self.disk.export.encode()
        option = b"IHAVEOPT" + struct.pack(">II", OPTION_EXPORT_NAME, len(name)) + name
        with self._lock:
            for _ in range(CONNECT_ATTEMPTS):
                self.close()
                self._socket = socket.socket(socket.AF_UNIX)
                with contextlib.suppress(OSError):
                    self._socket.connect(self.disk.unix_socket)
                    receive(self._socket, 18)
                    self._socket.sendall(struct.pack(">I", FIXED_STYLE_WITHOUT_ZEROES) + option)
                    self.size = struct.unpack(">QH", receive(self._socket, 10))[0]
                    return
                time.sleep(RETRY_S)
        raise ConnectionError(f"volume {self.disk.volume_id} is not exported")

    def exchange(self, request: bytes) -> bytes:
        """Send a request with its data, and return the reply with its data."""
        _, _, command, _, _, length = REQUEST.unpack_from(request)
        with self._lock:
            while True:
                with contextlib.suppress(OSError):
                    self._socket.sendall(request)
                    reply = receive(self._socket, REPLY_BYTES)
                    has_data = command == READ and not any(reply[4:8])
                    return reply + receive(self._socket, length if has_data else 0)
                self.connect()

    def call(self, command: int, length: int, data: bytes = b"") -> bytes:
        """Run a command at offset 0, and return the data of its reply."""
        reply = self.exchange(REQUEST.pack(REQUEST_MAGIC, 0, command, 0, 0, length) + data)
        assert not any(reply[4:8]), f"NBD command {command} failed"
        return reply[REPLY_BYTES:]


class BlockDevice:
    """A loop device for a disk, with its files in the current directory, until the process ends."""

    def __init__(self, disk: Disk) -> None:
        self.export = Export(disk)
        file, address = Path(disk.device, "volume"), Path(f"{disk.device}.sock")
        file.parent.mkdir(exist_ok=True)
        address.unlink(missing_ok=True)
        with socket.create_server(str(address), family=socket.AF_UNIX) as listener:
            self._nbdfuse = subprocess.Popen([*DIE_WITH_PARENT, "nbdfuse", file, "--unix", address])
            threading.Thread(target=self._relay, args=listener.accept()[:1], daemon=True).start()
        while not file.exists():
            assert self._nbdfuse.poll() is None, "nbdfuse failed"
            time.sleep(0.02)
        options = ("--find", "--show", "--direct-io=on", f"--sizelimit={self.export.size}")
        self.path = Path(run("losetup", *options, file).strip())
        self._device = os.open(self.path, os.O_RDONLY)
        run("losetup", "--detach", self.path)  # This takes effect when the last user closes it.

    def _relay(self, client: socket.socket) -> None:
        greeting = struct.pack(">QQI124x", OLD_STYLE_MAGIC, ANNOUNCED_BYTES, FLUSH_TRIM_AND_ZEROES)
        with client:
            client.sendall(b"NBDMAGIC" + greeting)
            while True:
                request = receive(client, REQUEST.size)
                _, _, command, _, _, length = REQUEST.unpack(request)
                if command == DISCONNECT:
                    return
                data = receive(client, length if command == WRITE else 0)
                client.sendall(self.export.exchange(request + data))

    def grow(self) -> None:
        """Give the device the current size of the volume."""
        self.export.connect()
        status = bytearray(fcntl.ioctl(self._device, LOOP_GET_STATUS64, bytes(STATUS_BYTES)))
        struct.pack_into("=Q", status, SIZE_LIMIT_OFFSET, self.export.size)
        fcntl.ioctl(self._device, LOOP_SET_STATUS64, bytes(status))
