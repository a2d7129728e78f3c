"""The directory of a controller's etcd and PostgreSQL, and the user that runs them.

PostgreSQL refuses to run as root. If root owns the data directory, the daemons run as `postgres`,
and their directory is outside it. Root owns that directory except for `state`, and writes nothing
below `state`. In any other cloud, the daemons run as the owner of the data directory.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import shutil
import stat
from pathlib import Path
from typing import NamedTuple

from core.errors import Refused
from core.installation import Installation
from core.real import make_directory, sync_directory, write_durably
from ringstack.noded.database_cluster import configuration
from ringstack.noded.database_cluster.layout import CLIENT, MEMBER, Record
from ringstack.noded.database_cluster.record import certificate_path, ha_directory, key_path

SUFFIX = ".ha"
FALLBACK = Path("/var/lib/ringstack-ha")
DATABASE_USER = "postgres"


class Account(NamedTuple):
    """The numeric user and group of a daemon."""

    user: int
    group: int


def daemon_account(installation: Installation, name: str = DATABASE_USER) -> Account:
    """Return the owner of the data directory, or the user `name` if root owns it.

    Raises:
        Refused: The user does not exist.
    """
    owner = installation.data.stat()
    if owner.st_uid:
        return Account(owner.st_uid, owner.st_gid)
    try:
        entry = pwd.getpwnam(name)
    except KeyError:
        text = f"the user {name} does not exist: run `sudo ringstack ha install`"
        raise Refused("NoUser", text) from None
    return Account(entry.pw_uid, entry.pw_gid)


def parent_directory(installation: Installation) -> Path:
    """Return the directory in which a new seat gets its own directory."""
    if installation.data.stat().st_uid:
        return ha_directory(installation) / "seats"
    sibling = Path(f"{installation.data.resolve()}{SUFFIX}")
    is_usable = all(_is_open_and_safe(path) for path in (sibling, *sibling.parents))
    return sibling if is_usable else FALLBACK


def _is_open_and_safe(directory: Path) -> bool:
    """Return True if every user can enter a directory, and only root can replace its entries."""
    try:
        status = directory.lstat()
    except FileNotFoundError:
        return True
    is_shared = status.st_mode & 0o022 and not status.st_mode & stat.S_ISVTX
    is_open = stat.S_ISDIR(status.st_mode) and status.st_mode & stat.S_IXOTH
    return bool(is_open and not is_shared and not status.st_uid)


def create_directory(installation: Installation, seat_id: str) -> str:
    """Create the directory of a new seat durably, and return its path for the record."""
    account, parent = daemon_account(installation), parent_directory(installation)
    # Nodes on one machine can share the fallback directory.
    directory = parent / f"{installation.config().node}-{seat_id}"
    make_directory(directory / configuration.STATE)
    if parent.is_relative_to(ha_directory(installation)):
        return str(directory.relative_to(installation.data))
    parent.chmod(0o755)
    os.chown(directory, 0, account.group)
    directory.chmod(stat.S_ISGID | 0o750)
    os.chown(directory / configuration.STATE, *account)
    sync_directory(directory)
    return str(directory)


def seat_directory(installation: Installation, record: Record) -> Path:
    """Return the absolute path of the directory of the record's seat."""
    assert record.directory
    return installation.data / record.directory


def delete_directory(installation: Installation, record: Record) -> None:
    """Delete the seat's directory with all its data. The daemons must have stopped."""
    directory = seat_directory(installation, record)
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(directory)
    with contextlib.suppress(OSError):  # The parent holds other seats.
        directory.parent.rmdir()


def has_lost_files(installation: Installation, record: Record) -> bool:
    """Return True if the seat's etcd must not start, because its votes and its log are lost."""
    assert record.seat is not None
    name = (
        f"{configuration.ETCD_DATA}/member" if record.seat.is_established else configuration.STATE
    )
    return not (seat_directory(installation, record) / name).is_dir()


def remaining_files(installation: Installation, record: Record | None) -> str:
    """Return the seat's directory if it has any files of etcd or PostgreSQL, or else ""."""
    if record is None or not record.directory:
        return ""
    directory = seat_directory(installation, record)
    names = (configuration.ETCD_DATA, configuration.POSTGRESQL_DATA)
    return str(directory) if any(any((directory / name).glob("*")) for name in names) else ""


def write_file(directory: Path, name: str, content: bytes) -> None:
    """Replace a file in a seat's directory, readable for the daemons' user."""
    if directory.stat().st_uid:
        write_durably(directory / name, content)
    else:  # The file inherits the directory's group. libpq accepts this mode only for root's keys.
        write_durably(directory / name, content, 0o640)
        (directory / name).chmod(0o640)


def copy_certificates(installation: Installation, record: Record) -> None:
    """Copy the member's certificate, its key and the authorities into the seat's directory."""
    authorities = record.cluster.authorities
    contents = {
        configuration.CERTIFICATE: certificate_path(installation, MEMBER).read_bytes(),
        configuration.KEY: key_path(installation, MEMBER).read_bytes(),
        configuration.AUTHORITY: authorities[MEMBER].encode(),
        configuration.BOTH_AUTHORITIES: (authorities[MEMBER] + authorities[CLIENT]).encode(),
    }
    for name, content in contents.items():
        write_file(seat_directory(installation, record), name, content)
