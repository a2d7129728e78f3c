"""Creation of a data directory: settings, secrets and the first ring epoch.

All secrets are random, and there are no default credentials.
"""

from __future__ import annotations

import os
import re
import secrets
import socket
from pathlib import Path

import msgspec

from core.auth import keyring
from core.auth.random_secret import random_secret
from core.backup_status import read_status
from core.errors import Conflict, Refused
from core.format_record import installed_release, write_formats
from core.installation import CONFIG, IDENTITY, RESTORING, Config, Installation, Secrets
from core.real import check_writable, make_directory
from core.settings.node import REGION
from core.shared_format import FormatState
from ring.draft import Draft
from ring.new_devices import new_devices
from ring.policy import Policy
from ring.settings import PART_POWER_DEFAULT, Settings
from ring.store import RingStore
from ringstack.settings.initial import Admin

DEVICE_COUNT = 4
DOMAINS = ("localhost", "s3.localhost")
REGION_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
CODEC = "isa_l_rs_cauchy"


def default_proxy_count() -> int:
    """Return the default number of proxies, one for every two cores.

    The storage daemons need the other cores. Fewer proxies are also more efficient, because each
    one handles more requests every time its process wakes up.
    """
    return max(1, (os.cpu_count() or 1) // 2)


def device_paths(installation: Installation, device_args: tuple[str, ...]) -> list[Path]:
    """Return the device directories for `--devices`, which is a count or paths.

    Raises:
        Refused: The count is out of range, or a path is repeated, missing or not writable.
    """
    if not device_args:
        device_args = (str(DEVICE_COUNT),)
    if len(device_args) == 1 and device_args[0].isdigit():
        count = int(device_args[0])
        if not 1 <= count <= 64:
            raise Refused(
                "DeviceCount", "--devices requires a count from 1 to 64, or a list of directories"
            )
        return [installation.devices / f"d{number}" for number in range(count)]
    paths = [Path(path).expanduser().absolute() for path in device_args]
    if len(set(paths)) != len(paths):
        raise Refused("DeviceTwice", "the same directory is given twice in --devices")
    for path in paths:
        if not path.is_dir():
            raise Refused("NoDevice", f"{path} is not a directory: mount the disk or create it")
        check_writable(path)
    return paths


def check_devices_unused(installation: Installation, paths: list[Path]) -> None:
    """Raise Refused if a new device's directory is not empty or is the cloud's data directory.

    The storage daemons would reject such a directory. A directory that already has a device
    identity file is not checked here, because the daemons check that identity themselves.
    """
    for path in paths:
        if not (path / IDENTITY).exists() and not installation.accepts_device(path):
            text = (
                "is not empty, or is the cloud's data directory: each device needs a "
                "dedicated directory"
            )
            raise Refused("NoDevice", f"{path} {text}")


def policies_for(device_count: int) -> tuple[Policy, ...]:
    """Return the initial storage policies for a number of devices.

    The default policy has up to three replicas. An erasure-coded policy is added for three or more
    devices.
    """
    replicas = min(3, device_count)
    name = f"replicated-{replicas}"
    policies = [
        Policy(0, name, "replicated", replicas=replicas, is_default=True, aliases=("Policy-0",))
    ]
    if device_count >= 3:
        data, parity = (4, 2) if device_count >= 6 else (2, 1)
        policies.append(
            Policy(1, f"erasure-{data}-{parity}", "erasure", data=data, parity=parity, codec=CODEC)
        )
    return tuple(policies)


def node_name() -> str:
    """Return this machine's host name, sanitized for use in the ring."""
    name = re.sub(r"[^A-Za-z0-9._-]+", "-", socket.gethostname()).lstrip("._-")[:64]
    return name or "node"


def check_keys_not_lost(installation: Installation) -> None:
    """Raise Conflict if the object master keys are missing although a backup has saved them.

    A start would create new keys, and the daily backups would then displace the archives that can
    still decrypt the existing objects.
    """
    if read_status(installation).copies and not keyring.key_paths(installation.object_keys):
        raise Conflict(
            "KeysLost",
            f"the master keys of encrypted objects are missing from {installation.object_keys}: "
            "copy them from another node, or run `ringstack backup restore`",
        )


def check_never_ran(installation: Installation) -> None:
    """Raise Conflict if a cloud has run here and only its settings file is missing.

    Creating a new cloud would overwrite its secrets.
    """
    if not installation.exists and (installation.data / RESTORING).exists():
        raise Conflict(
            "Restoring",
            f"a restore into {installation.data} was interrupted: repeat the restore",
        )
    traces = (installation.known, installation.keys, installation.data / "ha" / "record.json")
    if not installation.exists and any(path.exists() for path in traces):
        raise Conflict(
            "NoSettings",
            (
                f"a cloud has run in {installation.data}, but its {CONFIG} is missing: "
                "restore the file from a backup and delete nothing. To create a new cloud, "
                "choose another --data"
            ),
        )


def check_region(region: str) -> None:
    """Raise Refused if a region name cannot be used in signatures and in the catalog."""
    if REGION_NAME.fullmatch(region) is None:
        raise Refused(
            "BadRegion", f"{region[:80]!r} is not 1 to 64 letters, digits, '.', '_' or '-'"
        )


def install(
    installation: Installation,
    *,
    devices: tuple[str, ...],
    listen: str,
    object_port: int,
    api_port: int,
    proxy_count: int,
    database: str = "",
    node: str | None = None,
    zone: int = 1,
    cluster_listen: str | None = None,
    plain_links: bool = False,
    objectd_count: int | None = None,
    without: tuple[str, ...] = (),
    region: str = REGION,
) -> None:
    """Create the data directory of a new cloud for a test, without reading any settings."""
    config = Config(
        installation="",
        listen=listen,
        object_port=object_port,
        api_port=api_port,
        region=region,
        domains=DOMAINS,
        proxy_count=proxy_count,
        node=node or node_name(),
        zone=zone,
        cluster_listen=cluster_listen,
        plain_links=plain_links,
        objectd_count=objectd_count,
        without=without,
        database=database,
    )
    create_data_dir(installation, config, devices)


def create_data_dir(
    installation: Installation,
    config: Config,
    devices: tuple[str, ...],
    admin: Admin | None = None,
    cloud_id: str = "",
) -> None:
    """Create the data directory of a new cloud, by default with a new installation ID.

    Raises:
        Refused: The region or devices are invalid.
        Conflict: The directory holds remains of another cloud.
    """
    from ring.build import build

    check_region(config.region)
    check_never_ran(installation)
    if any(installation.devices.glob(f"*/{IDENTITY}")):
        raise Conflict(
            "NoSettings",
            f"{installation.devices} holds the devices of a cloud whose other files are missing: "
            "run `ringstack backup restore`. To create a new cloud, choose another --data",
        )
    paths = device_paths(installation, devices)
    check_devices_unused(installation, paths)
    make_directory(installation.data)
    installation.data.chmod(0o700)
    for directory in (installation.run, installation.logs, installation.ring):
        make_directory(directory)
    config = msgspec.structs.replace(config, installation=cloud_id or secrets.token_hex(16))
    store = RingStore(installation.ring)
    with store.locked():
        if store.has_draft() or store.numbers():
            text = (
                "is left over from a cloud that never started: remove it and the `identity` "
                "directory next to it"
            )
            raise Conflict("HalfMade", f"{installation.ring} {text}")
        settings = Settings(PART_POWER_DEFAULT, secrets.randbits(64), min(3, len(paths)))
        ring_devices = new_devices(
            [str(path) for path in paths],
            node=config.node,
            zone=config.zone,
            region=config.ring_region,
            listen=installation.objectd_base_address(config),
            objectd_count=config.objectd_count,
        )
        draft = Draft(settings, policies_for(len(paths)), ring_devices)
        store.write(build(draft, None).epoch)
        store.write_draft(draft)
    if config.cluster_listen is not None:
        from ringstack.noded.primary import create_cluster

        create_cluster(installation, config)
    release = installed_release()
    write_formats(installation, FormatState(release, release.newest, release.newest))
    installation.write(config, new_secrets(admin))


def new_password(size: int = 24) -> str:
    """Generate a password from `size` random bytes."""
    return random_secret(secrets.token_bytes, size)


def new_secrets(admin: Admin | None = None) -> Secrets:
    """Generate new keys, and the root credentials that `admin` does not supply."""
    admin = admin or Admin()
    return Secrets(
        cluster_key=secrets.token_bytes(32),
        token_key=secrets.token_bytes(32),
        access_key=admin.access_key or "RS" + secrets.token_hex(9).upper(),
        secret_key=admin.secret_key or new_password(30),
        user="admin:admin",
        key=admin.password or new_password(),
        account="AUTH_" + secrets.token_hex(16),
        demo_key=new_password(),
    )
