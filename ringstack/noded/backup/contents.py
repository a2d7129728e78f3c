"""Selection of the files in a data directory that a backup holds.

Every file is selected unless it is excluded here, so that a file of a later release is not omitted.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

from core.installation import CONFIG, IDENTITY, RESTORING, SECRETS, Installation
from core.rpc.mtls import AUTHORITY_KEY
from ring.store import local_devices
from ringstack.noded.backup.recovery_key import key_path

# Patterns of paths relative to the data directory. A `*` also matches slashes.
EXCLUDED = (
    *("audit", "ballast", "devices", "logs", "run", "scratch", "lost+found"),
    "cloud.db*",  # The archive holds a snapshot instead.
    *(".*.tmp", "*/.*.tmp", "*.age"),  # Unfinished writes, and other archives.
    *("ha/seats", "ha.replaced-*"),  # The files of etcd and PostgreSQL.
    "upgrading",  # The backup before an upgrade holds the state without it.
    *(
        "backup/status.json",
        "backup/*lock",
        "backup/index.*",
        "backup/unchecked-restore",
        RESTORING,
    ),
    "identity/tokens.json",  # A join token that was used after the backup must stay invalid.
    # Unflushed writes and saved guest memory would corrupt a volume that has changed since.
    *("block/spool", "compute/lib"),
    # The agents rebuild their guests and networks from the database.
    *("compute/etc", "compute/m", "compute/run", "compute/sock", "network-has.json"),
    *("compute/log", "compute/*.log", "compute/*.out", "compute/*.pid"),
    "compute/meters",  # An empty outbox starts above all earlier batch numbers.
)


def selected_files(data: Path, devices: frozenset[Path] = frozenset()) -> Iterator[Path]:
    """Yield the files below a data directory that a backup holds, following symbolic links.

    Device directories are omitted: those in `devices`, and any that has a device's identity file.
    """

    def walk(directory: Path, ancestors: frozenset[Path]) -> Iterator[Path]:
        for path in sorted(directory.iterdir()):
            relative = str(path.relative_to(data))
            if path in devices or any(fnmatchcase(relative, pattern) for pattern in EXCLUDED):
                continue
            if path.is_file():
                yield path
            elif path.is_dir() and not (path / IDENTITY).exists():
                resolved = path.resolve()
                if resolved not in ancestors:
                    yield from walk(path, ancestors | {resolved})

    if data.is_dir():
        yield from walk(data, frozenset({data.resolve()}))


def is_primary(installation: Installation) -> bool:
    """Return True on the node whose archives can restore the cloud: the primary or only node.

    With high availability, this is true of every controller.
    """
    is_clustered = installation.config().cluster_listen is not None
    return not is_clustered or (installation.identity / AUTHORITY_KEY).exists()


def keys_digest(installation: Installation) -> str:
    """Return a digest of the keys that a restore cannot recreate, and of the recovery key."""
    keyrings = (installation.data / "keys").glob("*/[0-9]*")
    paths = [
        *sorted(path for path in keyrings if path.parent != installation.keys),
        installation.data / SECRETS,
        installation.identity / AUTHORITY_KEY,
        key_path(installation),
    ]
    digest = hashlib.sha256()
    for path in paths:
        if path.exists():
            digest.update(path.read_bytes())
    return digest.hexdigest()


def state_digest(installation: Installation) -> str:
    """Return a digest of the keys, settings and local devices, whose change starts a backup."""
    devices = [(device.id, device.path) for device in local_devices(installation)]
    settings = (installation.data / CONFIG).read_bytes()
    return hashlib.sha256(f"{keys_digest(installation)}{devices}".encode() + settings).hexdigest()
