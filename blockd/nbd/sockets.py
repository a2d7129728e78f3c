"""The Unix sockets of exports, and the permission to connect to them.

The address `NAME.sock` is a link to a socket in the directory `NAME.d`, whose permissions control
access. They admit the cloud's user, and the group of the guest that uses the export. The
directory outlives the socket, so a guest can reconnect to a restarted block daemon, which may lack
the privilege to admit the guest again.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from core.real import chown_to_owner, make_directory
from core.rpc.link import remove_socket, short_path

SUFFIX, SOCKET = ".d", "socket"


def create_root(directory: Path) -> None:
    """Create the directory of all addresses, which guests can enter but not list."""
    make_directory(directory)
    directory.chmod(0o711)


@contextlib.contextmanager
def binding(address: Path) -> Iterator[str]:
    """Yield the path at which the caller must bind a socket, and then link `address` to it."""
    path = address.with_suffix(SUFFIX) / SOCKET
    create_root(address.parent)
    make_directory(path.parent)
    unbind(address)
    with short_path(str(path)) as short:
        yield short
    path.chmod(0o666)
    address.symlink_to(path.relative_to(address.parent))
    chown_to_owner(path)
    chown_to_owner(address)


def unbind(address: Path) -> None:
    """Delete a socket. Its permissions remain for the next socket at this address."""
    remove_socket(address)
    remove_socket(address.with_suffix(SUFFIX) / SOCKET)


def delete_unused(directory: Path, used: Iterable[Path]) -> None:
    """Delete the sockets and permissions of all addresses in a directory, except the `used`."""
    for path in set(directory.glob(f"*{SUFFIX}")) - {path.with_suffix(SUFFIX) for path in used}:
        unbind(path.with_suffix(".sock"))
        path.rmdir()


def admit_group(address: Path, group: int) -> None:
    """Let a group connect to an address, if it exists. This requires root, or raises OSError."""
    path = address.with_suffix(SUFFIX)
    with contextlib.suppress(FileNotFoundError):
        # An unprivileged block daemon must not be able to redirect root with a link.
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            status = os.fstat(descriptor)
            if (status.st_gid, status.st_mode & 0o777) != (group, 0o710):
                os.fchown(descriptor, -1, group)
                os.fchmod(descriptor, 0o710)
        finally:
            os.close(descriptor)
