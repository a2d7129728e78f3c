"""The data directory of an installation: its layout, settings and secrets.

`--data DIR` holds all state, so deleting it deletes the cloud. Secrets are generated randomly when
the directory is created and have no defaults. They are stored in one file that only the owner can
read.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Annotated, TypeVar
from urllib.parse import quote, urlsplit

import msgspec

from core.data_format import DATA_FORMAT, UNVERSIONED, check_data_format
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt, NotFound
from core.limits import SHARD_ROWS
from core.real import is_empty, write_durably
from core.settings.backup import BackupSettings
from core.settings.block_storage import BlockStorageSettings
from core.settings.compute import ComputeSettings
from core.settings.databases import DatabasesSettings
from core.settings.identity import IdentitySettings
from core.settings.image import ImageSettings
from core.settings.log import LogSettings
from core.settings.metrics import MetricsSettings
from core.settings.network import NetworkSettings
from core.settings.queue import QueueSettings
from core.settings.smtp import SmtpSettings

CONFIG = "config.json"
SETTINGS = "ringstack.toml"  # The operator's desired settings. Only the CLI reads this file.
INITIAL_RECORD = "initial-resources.json"  # The initial users and buckets that have been created.
SECRETS = "secrets.json"
GENERATED_CERTIFICATE = ("tls/own.crt", "tls/own.key")  # For HTTPS without an operator's files.
# Holds the former name and zone until a rename is complete; see `ringstack.machine.rename`.
RENAMING = "renaming"
# Appended to the data directory's name for the directory of separately supervised agents.
AGENTS_SUFFIX = ".agents"
TEST_CLOUD_MODULE = "ringstack.cli.testing.serve"
# After an upgrade in place, a supervisor may still be running under the earlier name.
SUPERVISOR_MODULES = ("ringstack.supervisor", "cli.supervisor", TEST_CLOUD_MODULE)
RESTORING = "restoring.json"  # Exists until a restore is complete; see `ringstack.backup.restore`.
IDENTITY = "device.json"  # File at the root of each device.
IDENTITY_VERSION_TABLE = "identity_version"
NOT_FOR_DEVICES = frozenset(  # Subdirectories of the data directory that cannot hold devices.
    {"backup", "block", "compute", "devices", "identity", "keys", "known", "logs", "policy"}
    | {"audit", "ha", "ring", "run", "scratch", "shared-settings", "tls"}
)

T = TypeVar("T")


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The applied settings of one machine, and the state that Ringstack maintains for it.

    `ringstack up` derives the settings from `ringstack.toml`, so a command that changes one must
    also change that file (`ringstack.settings.file`). Each field that holds a Struct is a table of
    that file, named without the suffix `_settings`. An unknown key is an error.

    Attributes:
        node: This machine's name in the ring, which lists its devices.
        zone: This machine's zone in the ring.
        ring_region: This machine's region in the ring.
        cluster_listen: HOST:PORT at which other nodes reach this noded. None means a single node
            that uses only Unix sockets.
        plain_links: Disables TLS on the data path between nodes.
        objectd_count: The maximum number of storage processes. None means one per device.
        without: The disabled services (see `ringstack.apid.services`). `compute` is not a service:
            it means that this machine runs no guests and no guest networks.
        former: Previous client addresses (HOST:PORT), which the catalog may still list.
        public_url: The APIs' address (SCHEME://HOST[:PORT]) if it is not this machine's own.
        public_object_url: The same for the object store.
        trusted_proxies: Addresses and networks whose X-Forwarded headers are trusted.
        certificate: The PEM certificate file for HTTPS, or empty for none.
        certificate_key: The PEM key file for HTTPS, or empty for none.
        chosen_metrics_port: Not a setting, but the port of `/metrics` while `metrics.port` is 0.
        has_settings_file: False until the settings have been copied to `ringstack.toml`.
        from_environment: The keys of the settings whose values came from environment variables.
        data_format: Not a setting, but the version of the stored data (`core.data_format`).
            Releases that predate it reject the file because the key is unknown to them.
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
    identity: str = ""  # Address of the identity API if it runs on another node.
    without: tuple[str, ...] = ()
    former: tuple[str, ...] = ()
    # SQLAlchemy URL of the control-plane database. Empty means SQLite in the data directory.
    database: str = ""
    public_url: str = ""
    public_object_url: str = ""
    trusted_proxies: tuple[str, ...] = ()
    certificate: str = ""
    certificate_key: str = ""
    lifecycle_day_s: int = 86_400  # Length of a day in bucket lifecycle rules; tests shorten it.
    # Objects at which a bucket's index is split; tests lower it.
    shard_rows: Annotated[int, msgspec.Meta(ge=2)] = SHARD_ROWS
    # Encrypt objects even in containers that do not request it.
    encrypt_objects: bool = False
    storage_classes: dict[str, str] = {}  # Maps S3 storage classes to storage policies.
    replication_allow: tuple[str, ...] = ()
    backup: BackupSettings = BackupSettings()
    metrics: MetricsSettings = MetricsSettings()
    log: LogSettings = LogSettings()
    chosen_metrics_port: int = 0
    identity_settings: IdentitySettings = IdentitySettings()
    image: ImageSettings = ImageSettings()
    block_storage: BlockStorageSettings = BlockStorageSettings()
    compute: ComputeSettings = ComputeSettings()
    network: NetworkSettings = NetworkSettings()
    databases: DatabasesSettings = DatabasesSettings()
    queue: QueueSettings = QueueSettings()
    smtp: SmtpSettings = SmtpSettings()
    has_settings_file: bool = False
    from_environment: tuple[str, ...] = ()
    data_format: int = UNVERSIONED


def host_of(config: Config) -> str:
    """Return the host at which clients reach this machine, formatted for use in a URL.

    An IPv6 address is enclosed in brackets. A wildcard listen address becomes 127.0.0.1.
    """
    host = "127.0.0.1" if config.listen in {"0.0.0.0", "::"} else config.listen  # noqa: S104
    return f"[{host}]" if ":" in host else host


def has_telemetry(config: Config) -> bool:
    """Return True if the daemons of this machine report to the telemetry service."""
    return "telemetry" not in config.without


def has_queues(config: Config) -> bool:
    """Return True if this machine runs the queue service."""
    return "messaging" not in config.without


def api_url(config: Config) -> str:
    """Return the public URL of this machine's APIs."""
    return config.public_url or _direct_url(config, config.api_port)


def object_url(config: Config) -> str:
    """Return the public URL of the object store."""
    return config.public_object_url or _direct_url(config, config.object_port)


def _direct_url(config: Config, port: int) -> str:
    return f"{'https' if config.certificate else 'http'}://{host_of(config)}:{port}"


def local_url(config: Config, port: int) -> str:
    """Return the plain HTTP URL at which local programs reach a port of this machine."""
    return f"http://{host_of(config)}:{port}"


def public_addresses(config: Config) -> tuple[str, ...]:
    """Return the public HOST:PORT of the object store and of the other APIs."""
    return tuple(urlsplit(url).netloc for url in (object_url(config), api_url(config)))


def reachable_host(config: Config) -> str:
    """Return the address at which other machines reach this one's daemons, in URL form.

    This is usually the client address. If that is a loopback address, the cluster address is used
    instead.
    """
    host = host_of(config)
    if config.cluster_listen is None or not is_loopback(host):
        return host
    return config.cluster_listen.rpartition(":")[0]


def bind_address(config: Config) -> str:
    """Return the bind address for daemons that other machines connect to."""
    if config.listen in {"0.0.0.0", "::"}:  # noqa: S104
        return config.listen
    return reachable_host(config).strip("[]")


def is_loopback(host: str) -> bool:
    """Return True if a URL's host is a loopback name or address."""
    return host.strip("[]") in {"localhost", "::1"} or host.startswith("127.")


def identity_url(config: Config) -> str:
    """Return the URL of the identity API."""
    return config.identity or f"{api_url(config)}/identity"


class Secrets(msgspec.Struct, frozen=True):
    """The root credentials and keys of an installation; bytes are stored as Base64."""

    cluster_key: bytes
    token_key: bytes
    access_key: str
    secret_key: str
    user: str
    key: str
    account: str
    # Password of the user `demo`. Empty in clouds created by the earliest versions.
    demo_key: str = ""


class Installation:
    """The paths in a data directory, and access to its settings and secrets files."""

    def __init__(self, data: Path) -> None:
        self.data = data.expanduser().absolute()
        self.ring = self.data / "ring"
        self.run = self.data / "run"
        self.logs = self.data / "logs"
        self.audit = self.data / "audit"
        self.devices = self.data / "devices"
        self.keys = self.data / "keys" / "token"
        self.policy = self.data / "policy"
        self.shared_settings = self.data / "shared-settings"  # Only with several nodes.
        self.settings_file = self.data / SETTINGS
        # Where services connect to the identity service.
        self.api_socket = f"unix:{self.run}/apid.sock"
        # RPC socket of this node's block daemon.
        self.block_socket = f"unix:{self.run}/blockd.sock"
        self.database_file = self.data / "cloud.db"  # Unused with PostgreSQL.
        self.meter_socket = (
            # Receives metric measures, on the node that runs the identity service.
            f"unix:{self.run}/meterd.sock"
        )
        # Sockets through which this machine accesses volumes.
        self.volume_sockets = self.run / "nbd"
        self.volume_keys = self.data / "keys" / "volume"
        self.object_keys = self.data / "keys" / "objects"  # Master keys of encrypted objects.
        self.credential_keys = self.data / "keys" / "credential"
        self.known = self.data / "known"
        self.identity = self.data / "identity"
        certificate, key = (self.data / name for name in GENERATED_CERTIFICATE)
        self.generated_certificate = (certificate, key)
        self.pid_file = self.run / "supervisor.pid"
        self.clock_skew_file = self.run / "clock-skew"  # See `core.node_health`.
        self.state_file = self.run / "state.json"
        # Exists after the supervisor has received a stop request.
        self.stopping_file = self.run / "stopping"
        # Exists until `up` has created the initial users and buckets.
        self.initializing_file = self.run / "initializing"
        # Exists only in a test cloud, and holds the address and the token of its control API.
        self.test_cloud_file = self.data / "test-cloud.json"

    @property
    def exists(self) -> bool:
        """True if the directory has been initialized."""
        return (self.data / CONFIG).exists()

    def config(self) -> Config:
        """Return the settings.

        Every daemon reads them before it opens a device or a database, so this also checks the data
        format version.

        Raises:
            NotFound: The directory holds no cloud.
            Corrupt: The file is damaged.
            Refused: A newer release has upgraded the directory.
        """
        config = self._load(CONFIG, Config)
        if not config.certificate:
            return config
        return self._map_certificate_paths(config, lambda path: self.data / path)

    def secrets(self) -> Secrets:
        """Return the secrets.

        This raises the same errors as `config`, and Corrupt if other users can read the file.
        """
        path = self.data / SECRETS
        if path.exists() and path.stat().st_mode & 0o077:
            raise Corrupt("OpenSecrets", f"{path} is readable by other users: run chmod 600 on it")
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
                f"there is no cloud in {self.data}: run `ringstack up` to create one, or use "
                "`--data DIR` to select another directory",
            ) from None
        except DECODE_ERRORS as error:
            raise Corrupt("BadFile", f"{path}: {error}") from None

    def write(self, config: Config, secrets: Secrets) -> None:
        """Write both files durably, the settings last because they mark setup as complete."""
        self.write_secrets(secrets)
        self.write_config(config)

    def write_secrets(self, secrets: Secrets) -> None:
        """Replace the secrets file. Unlike `write_config`, this does not raise the data format."""
        self._write(SECRETS, secrets)

    def write_config(self, config: Config) -> None:
        """Replace the settings file.

        Paths inside the data directory are stored as relative paths, so that the directory can be
        moved.
        """
        if config.certificate:
            config = self._map_certificate_paths(config, self._relative_path)
        self._write(CONFIG, msgspec.structs.replace(config, data_format=DATA_FORMAT))

    def upgrade_data_format(self) -> None:
        """Durably record this release's data format, so that older releases reject the data.

        Call this before writing to a device or a database. It raises OSError and the errors of
        `config`.
        """
        config = self.config()
        if config.data_format < DATA_FORMAT:
            self.write_config(config)

    def has_operator_certificate(self, config: Config) -> bool:
        """Return True if the node serves HTTPS with a certificate that it has not generated."""
        return config.certificate not in {"", str(self.generated_certificate[0])}

    def _relative_path(self, path: Path) -> Path:
        return path.relative_to(self.data) if path.is_relative_to(self.data) else path

    def _map_certificate_paths(self, config: Config, transform: Callable[[Path], Path]) -> Config:
        """Return the settings with a function applied to the certificate and key paths."""
        certificate, key = (
            str(transform(Path(file_path)))
            for file_path in (config.certificate, config.certificate_key)
        )
        return msgspec.structs.replace(config, certificate=certificate, certificate_key=key)

    def _write(self, name: str, value: msgspec.Struct) -> None:
        text = msgspec.json.format(msgspec.json.encode(value), indent=2) + b"\n"
        write_durably(self.data / name, text)

    def objectd_base_address(self, config: Config) -> str:
        """Return the base address for this node's objectd processes; see `ring.new_devices`."""
        if config.cluster_listen is None:
            return f"unix:{self.run}"
        return ("tcp:" if config.plain_links else "tls:") + config.cluster_listen

    def device_path(self, ring_path: str) -> Path:
        """Return the directory of a device, given its path in the ring.

        After the data directory is moved or copied, the ring may still hold the old path. A
        matching device inside the current data directory is therefore preferred. Otherwise a copied
        cloud would write to the original's devices.
        """
        path = self.data / ring_path
        if path.is_relative_to(self.data):
            return path
        parts = path.parts[1:]
        candidates = (self.data.joinpath(*parts[start:]) for start in range(len(parts)))
        return next(
            (candidate for candidate in candidates if (candidate / IDENTITY).exists()), path
        )

    def accepts_device(self, path: Path, begun: tuple[str, ...] = ()) -> bool:
        """Return True if a new device may be created at `path`, following symlinks.

        The path must be a direct child of the `devices` directory, or an empty directory outside
        the reserved parts of the data directory. The file names in `begun`, which an interrupted
        device creation may have left, do not count as contents.

        The check is needed because a ring administrator can choose device paths on any node.
        """
        resolved, data = path.resolve(), self.data.resolve()
        if resolved.parent == self.devices.resolve():
            return True
        top_level = resolved.is_relative_to(data) and resolved.relative_to(data).parts[:1]
        return is_empty(resolved, begun) and not (top_level and top_level[0] in NOT_FOR_DEVICES)

    def volume_socket(self, recorded_path: str) -> str:
        """Return a recorded volume socket path, rebased onto the current data directory.

        Otherwise a copied cloud would write to the original's volumes.
        """
        return str(self.volume_sockets / Path(recorded_path).name) if recorded_path else ""

    def socket(self, name: str) -> str:
        """Return the Unix socket address of a local daemon."""
        return f"unix:{self.run}/{name}.sock"

    def host_socket(self, host: str) -> str:
        """Return the socket address of a host's agent, on the machine that runs it."""
        return (self.separate_agents() or self).socket(f"compute-{quote(host, safe='')}")

    def separate_agents(self) -> Installation | None:
        """Return the agents' data directory if root runs them separately, or else None.

        See `ringstack.supervisor.agents`.
        """
        directory = Path(f"{self.data}{AGENTS_SUFFIX}")
        is_separate = directory.is_dir() and not directory.lstat().st_uid
        return Installation(directory) if is_separate else None

    def supervisor_pid(self) -> int | None:
        """Return the PID of the running supervisor, or None; a stale PID file is ignored."""
        try:
            pid = int(self.pid_file.read_text())
        except (FileNotFoundError, ValueError):
            return None
        return pid if self.process_runs(pid, *SUPERVISOR_MODULES) else None

    def settled(self) -> bool:
        """Return True unless a supervisor is currently starting or stopping."""
        is_running = self.supervisor_pid() is not None
        return not is_running or (self.state_file.exists() and not self.stopping_file.exists())

    def process_runs(self, pid: int, *modules: str) -> bool:
        """Return True if process `pid` is running one of `modules` for this data directory.

        The PID alone is not enough, because PIDs are reused, after a reboot often by the same kind
        of process.
        """
        try:
            command = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except OSError:
            return False
        return any(name.encode() in command for name in modules) and bytes(self.data) in command


def is_database_lost(installation: Installation, tables: Collection[str]) -> bool:
    """Return True if the node's APIs have run before, but its database lacks the identity tables.

    The identity service creates its credential keys after its tables.
    """
    return (
        IDENTITY_VERSION_TABLE not in tables
        and installation.credential_keys.exists()
        and not installation.config().identity
    )


def database_url(installation: Installation, config: Config) -> str:
    """Return the SQLAlchemy URL of the control plane's database."""
    return config.database or f"sqlite:///{installation.database_file}"
