"""The data directory of one installation: where things are, its settings and its secrets.

`--data DIR` holds everything; deleting it forgets the cloud. Secrets are made at random when the directory
is made, live in one file that only the owner can read, and have no default.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar
from urllib.parse import quote, urlsplit

import msgspec

from core.data_format import DATA_FORMAT, UNVERSIONED, check_data_format
from core.errors import Corrupt, NotFound
from core.real import is_empty, write_durably

CONFIG = "config.json"
SECRETS = "secrets.json"
RENAMING = "renaming"  # the former name and zone, until all else has those of the settings: see `cli.cluster.rename`
IDENTITY = "device.json"  # at the root of each device
NOT_FOR_DEVICES = frozenset(  # of the data directory
    {"block", "compute", "devices", "identity", "keys", "known", "logs", "policy"}
    | {"ring", "run", "scratch", "tls"}
)

T = TypeVar("T")


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Settings of one machine's cloud. An unknown key is an error.

    `node` is this machine's name in the ring, where its devices are listed; `zone` and `ring_region` are
    its place there. `cluster_listen` (HOST:PORT) is where other nodes reach its noded: None means that
    there are no others and that everything stays on unix sockets. `plain_links` turns TLS off between
    the data paths of nodes. `objectd_count` bounds the storage processes; None is one for each device.
    `without` names what this machine does not run: `compute` is guests and their networks. `former` are addresses (HOST:PORT) at which
    clients reached it before: the catalog may still have them.

    `public_url` and `public_object_url` are where clients find the APIs and the object store when that is not this machine's own
    address (SCHEME://HOST[:PORT]); `trusted_proxies` are addresses and networks whose X-Forwarded headers count. `certificate` and
    `certificate_key` are PEM files for HTTPS, empty for none.

    `data_format` is not a setting: it records the version of the stored data (`core.data_format`).
    Releases that predate the version reject the file because they do not know the key.
    """

    installation: str
    listen: str
    object_port: int
    api_port: int
    region: str
    domains: tuple[str, ...]
    proxy_count: int
    node: str
    zone: int = 1
    ring_region: int = 1
    cluster_listen: str | None = None
    plain_links: bool = False
    objectd_count: int | None = None
    identity: str = ""  # address of the identity service's API when it runs on another node
    without: tuple[str, ...] = ()
    former: tuple[str, ...] = ()
    database: str = ""  # SQLAlchemy address of the control plane's database; "" is SQLite in DATA
    public_url: str = ""
    public_object_url: str = ""
    trusted_proxies: tuple[str, ...] = ()
    certificate: str = ""
    certificate_key: str = ""
    lifecycle_day_s: int = (
        86_400  # how long a day of a bucket's lifecycle rules is: shorter for tests
    )
    encrypt_objects: bool = False  # also those of containers that do not ask for it
    storage_classes: dict[str, str] = {}  # of S3, each with the storage policy that it means here
    data_format: int = UNVERSIONED


def host_of(config: Config) -> str:
    """The address that clients of this machine use, as it stands in a URL."""
    host = "127.0.0.1" if config.listen in {"0.0.0.0", "::"} else config.listen  # noqa: S104
    return f"[{host}]" if ":" in host else host


def api_url(config: Config) -> str:
    """Where clients find the APIs of this machine."""
    return config.public_url or _own_url(config, config.api_port)


def object_url(config: Config) -> str:
    """Where clients find the object store."""
    return config.public_object_url or _own_url(config, config.object_port)


def _own_url(config: Config, port: int) -> str:
    return f"{'https' if config.certificate else 'http'}://{host_of(config)}:{port}"


def near_url(config: Config, port: int) -> str:
    """Where programs on the machine itself find one of its two ports; they need no HTTPS."""
    return f"http://{host_of(config)}:{port}"


def doors_of(config: Config) -> tuple[str, ...]:
    """HOST:PORT of the object store and of the other APIs, as clients know them."""
    return tuple(urlsplit(url).netloc for url in (object_url(config), api_url(config)))


def reach_of(config: Config) -> str:
    """The address at which other machines reach this one's daemons, as it stands in a URL.

    Usually that of clients; a node whose clients are all on the machine itself is reached where other nodes reach it.
    """
    host = host_of(config)
    if config.cluster_listen is None or not is_loopback(host):
        return host
    return config.cluster_listen.rpartition(":")[0]


def binding_of(config: Config) -> str:
    """Where daemons listen that other machines reach."""
    if config.listen in {"0.0.0.0", "::"}:  # noqa: S104
        return config.listen
    return reach_of(config).strip("[]")


def is_loopback(host: str) -> bool:
    """Whether a host in a URL is the machine itself, for whoever asks."""
    return host.strip("[]") in {"localhost", "::1"} or host.startswith("127.")


def identity_url(config: Config) -> str:
    """Where the identity service's API is."""
    return config.identity or f"{api_url(config)}/identity"


class Secrets(msgspec.Struct, frozen=True):
    """Root credentials and keys of one installation; bytes are base64 in the file."""

    cluster_key: bytes
    token_key: bytes
    access_key: str
    secret_key: str
    user: str
    key: str
    account: str
    demo_key: str = ""  # password of the user `demo`; clouds made by the first versions have none


class Installation:
    """Paths below a data directory, and its two files."""

    def __init__(self, data: Path) -> None:
        self.data = data.expanduser().absolute()
        self.ring = self.data / "ring"
        self.run = self.data / "run"
        self.logs = self.data / "logs"
        self.devices = self.data / "devices"
        self.keys = self.data / "keys" / "token"
        self.policy = self.data / "policy"
        self.api_socket = f"unix:{self.run}/apid.sock"  # services follow the identity service here
        self.block_socket = f"unix:{self.run}/blockd.sock"  # verbs of this node's block daemon
        self.meter_socket = (
            f"unix:{self.run}/meterd.sock"  # points of metrics, where the identity service is
        )
        self.volume_sockets = self.run / "nbd"  # by which this machine reaches volumes
        self.volume_keys = self.data / "keys" / "volume"
        self.object_keys = self.data / "keys" / "objects"  # master keys of encrypted objects
        self.known = self.data / "known"
        self.identity = self.data / "identity"
        self.own_certificate = (self.data / "tls" / "own.crt", self.data / "tls" / "own.key")
        self.pid_file = self.run / "supervisor.pid"
        self.state_file = self.run / "state.json"
        self.stopping_file = self.run / "stopping"  # the supervisor has been told to end

    @property
    def exists(self) -> bool:
        """The directory has been set up."""
        return (self.data / CONFIG).exists()

    def config(self) -> Config:
        """Return the settings.

        Every daemon reads the settings before it opens a device or a database, so this is also
        the check of the data format version.

        Raises:
            NotFound: The directory holds no cloud.
            Corrupt: The file is damaged.
            Refused: A newer release has upgraded the directory.
        """
        config = self._load(CONFIG, Config)
        if not config.certificate:
            return config
        return self._with_files(config, lambda path: self.data / path)

    def secrets(self) -> Secrets:
        """Secrets. Raises as `config`, and Corrupt when others may read the file."""
        path = self.data / SECRETS
        if path.exists() and path.stat().st_mode & 0o077:
            raise Corrupt("OpenSecrets", f"{path} can be read by others: chmod 600 it")
        return self._load(SECRETS, Secrets)

    def _load(self, name: str, kind: type[T]) -> T:
        path = self.data / name
        try:
            document = path.read_bytes()
            check_data_format(document, str(path))
            return msgspec.json.decode(document, type=kind)
        except FileNotFoundError:
            raise NotFound(
                "NoInstallation",
                f"there is no cloud in {self.data}: `ringstack up` makes one, `--data DIR` names another",
            ) from None
        except msgspec.MsgspecError as error:
            raise Corrupt("BadFile", f"{path}: {error}") from None

    def write(self, config: Config, secrets: Secrets) -> None:
        """Store both files durably; the configuration last, because it marks the directory as set up."""
        self._write(SECRETS, secrets)
        self.write_config(config)

    def write_config(self, config: Config) -> None:
        """Replace the settings alone. Files below the directory are named from there: it may be moved."""
        if config.certificate:
            config = self._with_files(config, self._from_here)
        self._write(CONFIG, msgspec.structs.replace(config, data_format=DATA_FORMAT))

    def upgrade_data_format(self) -> None:
        """Record this release's data format durably, so that older releases refuse the directory.

        Call this before writing to a device or a database. Raises OSError and the errors of
        `config`.
        """
        config = self.config()
        if config.data_format < DATA_FORMAT:
            self.write_config(config)

    def _from_here(self, path: Path) -> Path:
        return path.relative_to(self.data) if path.is_relative_to(self.data) else path

    def _with_files(self, config: Config, place: Callable[[Path], Path]) -> Config:
        """Settings whose files stand somewhere else, or are written in another way."""
        certificate, key = (
            str(place(Path(one))) for one in (config.certificate, config.certificate_key)
        )
        return msgspec.structs.replace(config, certificate=certificate, certificate_key=key)

    def _write(self, name: str, value: msgspec.Struct) -> None:
        text = msgspec.json.format(msgspec.json.encode(value), indent=2) + b"\n"
        write_durably(self.data / name, text)

    def listens(self, config: Config) -> str:
        """Where objectd of this node are given addresses from: see `ring.new_devices`."""
        if config.cluster_listen is None:
            return f"unix:{self.run}"
        return ("tcp:" if config.plain_links else "tls:") + config.cluster_listen

    def device_path(self, told: str) -> Path:
        """Directory of a device by its path in the ring.

        What lay in a data directory that was moved or copied since has come along: it is looked for here first, so that nobody goes on
        writing to an original that is about to be removed.
        """
        path = self.data / told
        if path.is_relative_to(self.data):
            return path
        parts = path.parts[1:]
        ends = (self.data.joinpath(*parts[start:]) for start in range(len(parts)))
        return next((one for one in ends if (one / IDENTITY).exists()), path)

    def takes_device(self, path: Path, begun: tuple[str, ...] = ()) -> bool:
        """Whether a new device may be made there: among the cloud's own ones, or in an empty directory that is not for its other files.

        Whoever may change the ring names such places, also those of other machines. Links are followed. `begun`: names of files that
        one who died before it was marked may have left.
        """
        place, data = path.resolve(), self.data.resolve()
        if place.parent == self.devices.resolve():
            return True
        ours = place.is_relative_to(data) and place.relative_to(data).parts[:1]
        return is_empty(place, begun) and not (ours and ours[0] in NOT_FOR_DEVICES)

    def volume_socket(self, told: str) -> str:
        """A volume's socket of this cloud, whatever directory the cloud was in when somebody was told of it.

        What was copied would otherwise write to the volumes of the original.
        """
        return str(self.volume_sockets / Path(told).name) if told else ""

    def socket(self, name: str) -> str:
        """Address of a daemon of this machine on its unix socket."""
        return f"unix:{self.run}/{name}.sock"

    def host_socket(self, host: str) -> str:
        """Where the agent of a host answers, on the machine that it runs on."""
        return self.socket(f"compute-{quote(host, safe='')}")

    def supervisor_pid(self) -> int | None:
        """Process id of the running supervisor, or None. A stale file is ignored."""
        try:
            pid = int(self.pid_file.read_text())
        except (FileNotFoundError, ValueError):
            return None
        return pid if self.process_runs(pid, "cli.supervisor") else None

    def settled(self) -> bool:
        """The supervisor, if there is one, is neither starting nor stopping."""
        is_there = self.supervisor_pid() is not None
        return not is_there or (self.state_file.exists() and not self.stopping_file.exists())

    def process_runs(self, pid: int, module: str) -> bool:
        """A live process of that id runs this module for this data directory.

        Ids are used again (after a restart of the machine often for the same kind of process), so the id
        alone says nothing.
        """
        try:
            command = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except OSError:
            return False
        return module.encode() in command and bytes(self.data) in command
