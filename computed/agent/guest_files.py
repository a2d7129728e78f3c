"""Access to the console sockets and log files that a guest has on its host."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterable
from pathlib import Path

from blockd.nbd.sockets import admit_group
from computed.agent.domain_xml import (
    config_drive_path,
    console_socket,
    guest_user,
    serial_log,
    serial_socket,
    variables_path,
)
from core.errors import NotFound


def guest_file_paths(directory: str, server_id: str) -> list[str]:
    """Return the paths of a guest's files on the host, with the serial log first."""
    path_builders = serial_log, config_drive_path, serial_socket, console_socket, variables_path
    return [path_of(directory, server_id) for path_of in path_builders]


def admit_to_disks(server_id: str, sockets: Iterable[str]) -> None:
    """Let a guest's QEMU connect to the given NBD sockets, or raise OSError."""
    for path in filter(None, sockets):
        admit_group(Path(path), guest_user(server_id))


def connect_console(path: str) -> socket.socket:
    """Connect to a guest's console socket without waiting.

    Raises:
        NotFound: The console is unavailable or busy. A serial console serves one client at a time.
    """
    connection = socket.socket(socket.AF_UNIX)
    connection.setblocking(False)
    try:
        connection.connect(path)
    except OSError as error:
        connection.close()
        raise NotFound("NoConsole", f"the console is not available: {error}") from None
    connection.setblocking(True)
    return connection


def last_bytes(paths: Iterable[str], size: int) -> bytes:
    """Return the last `size` bytes of the concatenated files, skipping missing ones."""
    chunks: list[bytes] = []
    for path in paths:
        with contextlib.suppress(FileNotFoundError), Path(path).open("rb") as source:
            source.seek(max(0, source.seek(0, os.SEEK_END) - size))
            chunks.append(source.read(size))
    return b"".join(chunks)[-size:]


def remove_files(paths: Iterable[str]) -> None:
    """Delete the given files, ignoring missing ones."""
    for path in paths:
        Path(path).unlink(missing_ok=True)
