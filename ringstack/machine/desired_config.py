"""The configuration that the desired settings describe, and its difference from the applied one.

Nothing here changes the node. `ringstack.cli.cloud.apply_settings` applies the difference.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from ipaddress import ip_network
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from core.errors import Conflict, Refused
from core.http.forwarded import TrustedProxies
from core.http.server_certificate import ServerCertificate
from core.installation import Config
from core.rpc.membership import Member, check_member
from core.rpc.mtls import Trust
from core.settings.node import NodeSettings
from core.settings.shared import PROTECTIONS
from ring.store import RingStore
from ringstack.apid.services import COMPUTE, enabled_services
from ringstack.machine import init_data_dir, readdress
from ringstack.machine.metrics_port import check_metrics_address
from ringstack.machine.optional_services import check_services_changeable
from ringstack.machine.ports import check_ports_free
from ringstack.settings.conversion import applied_values
from ringstack.settings.desired import DesiredSettings
from ringstack.settings.public_url import normalize_url
from ringstack.settings.schema import SETTINGS

# Settings for the address at which clients reach the cloud.
ADDRESS_SETTINGS = ("listen", "object_port", "api_port")
DATABASE_URL_PREFIX = "postgresql+asyncpg://"


class Change(NamedTuple):
    """A setting whose desired value differs from the applied value."""

    key: str
    old: Any
    new: Any

    @property
    def is_fixed(self) -> bool:
        """True if the change is impossible, because the setting is fixed at creation."""
        if self.key == "database":  # The same database may have a new password or host.
            return not (self.old and self.new)
        if self.key == "without":
            return (COMPUTE in self.new) != (COMPUTE in self.old)
        return self.key in {"region", "objectd_count"} or (
            self.key == "cluster_listen" and not self.new
        )


@contextlib.contextmanager
def _naming(desired: DesiredSettings, *keys: str) -> Iterator[None]:
    """Prefix an error with the place where the operator wrote the settings."""
    try:
        yield
    except Refused as error:
        labels = ", ".join(map(desired.label, keys))
        raise type(error)(error.code, f"{labels}: {error.message}") from None


def check_database_url(url: str) -> None:
    """Raise Refused for a malformed PostgreSQL URL, without quoting any part of the URL."""
    from sqlalchemy.engine import make_url
    from sqlalchemy.exc import ArgumentError

    with contextlib.suppress(ArgumentError, ValueError):
        # An unescaped `@` makes the rest of the password part of the host, which errors name.
        if url.startswith(DATABASE_URL_PREFIX) and "@" not in (make_url(url).host or ""):
            return
    raise Refused(
        "BadDatabase",
        f"the URL must have the form {DATABASE_URL_PREFIX}USER:PASSWORD@HOST/NAME, with "
        "percent-encoding in the password",
    )


def _check_values(desired: DesiredSettings, settings: NodeSettings) -> None:
    with _naming(desired, "database"):
        is_recorded = desired.applied and settings.database == desired.applied.database
        if settings.database and not is_recorded:
            check_database_url(settings.database)
    with _naming(desired, "region"):
        init_data_dir.check_region(settings.region)
    with _naming(desired, "node"):
        check_member(Member(settings.node or "any", "tls:any:1", 1, 1))
    with _naming(desired, "without"):
        enabled_services(settings.without)
    with _naming(desired, "trusted_proxies"):
        TrustedProxies(settings.trusted_proxies)
    for network in settings.replication_allow:
        try:
            ip_network(network)
        except ValueError as error:
            raise Refused("BadNetwork", f"{desired.label('replication_allow')}: {error}") from None
    if settings.cluster_listen:
        with _naming(desired, "cluster_listen"):
            readdress.check_cluster_syntax(settings.cluster_listen)
    elif settings.plain_links:
        text = "applies only to links between nodes: see --cluster-listen"
        raise Refused("NoCluster", f"{desired.label('plain_links')} {text}")


def _certificate_files(desired: DesiredSettings, settings: NodeSettings) -> tuple[str, ...]:
    """Return the absolute paths of the certificate and its key, which are empty without TLS."""
    files = (settings.certificate, settings.certificate_key)
    if not any(files):
        generated = desired.installation.generated_certificate
        return tuple(str(path) if settings.tls else "" for path in generated)
    with _naming(desired, "certificate", "certificate_key"):
        if not all(files):
            raise Refused("HalfCertificate", "these settings must be used together")
        if desired.is_given("tls") and not settings.tls:
            raise Refused("HalfCertificate", f"{desired.label('tls')} disables the certificate")
        # Do not resolve symlinks, because renewal tools point them at the newest certificate.
        certificate, key = (desired.installation.data / Path(path) for path in files)
        ServerCertificate(certificate, key)
    return str(certificate), str(key)


def desired_config(desired: DesiredSettings) -> Config:
    """Validate the desired settings, and return the configuration that they describe.

    For a node that does not exist yet, the installation ID is empty and a port may be 0.

    Raises:
        Refused: A setting is unknown or invalid.
    """
    settings, tables = desired.node_settings(), desired.tables()
    _check_values(desired, settings)
    base = desired.applied or Config(
        "", "", 0, 0, "", init_data_dir.DOMAINS, 0, init_data_dir.node_name()
    )
    fields = msgspec.structs.asdict(settings)
    del fields["tls"], fields["initial_devices"]
    fields["certificate"], fields["certificate_key"] = _certificate_files(desired, settings)
    for key in ("public_url", "public_object_url"):
        with _naming(desired, key):
            fields[key] = normalize_url(fields[key])
    fields |= {
        "object_port": settings.object_port or base.object_port,
        "api_port": settings.api_port or base.api_port,
        "node": settings.node or base.node,
        "cluster_listen": settings.cluster_listen or None,
        "objectd_count": settings.objectd_count or None,
        "proxy_count": settings.proxy_count or init_data_dir.default_proxy_count(),
        "without": tuple(sorted(set(settings.without))),
        "from_environment": desired.keys_from_environment(),
    }
    if base.database and base.cluster_listen:
        with _naming(desired, "database"):
            fields["database"] = _cluster_database(desired, base, settings)
    config = msgspec.structs.replace(base, **fields, **tables)
    if config.object_port == config.api_port != 0:
        labels = " and ".join(map(desired.label, ("object_port", "api_port")))
        raise Conflict("PortTaken", f"{labels} are both {config.api_port}")
    _check_storage_classes(desired, config)
    return config


def _cluster_database(desired: DesiredSettings, applied: Config, settings: NodeSettings) -> str:
    """Return the database URL. That of a managed database follows the node's directory and port."""
    from ringstack.noded.database_cluster.record import is_managed, managed_url

    if not is_managed(applied.database):
        return settings.database
    if settings.database and not is_managed(settings.database):
        raise Refused("Managed", "`ringstack ha` manages this cloud's database: remove the setting")
    address = settings.cluster_listen or applied.cluster_listen
    assert address is not None
    return managed_url(desired.installation, address)


def initial_devices(desired: DesiredSettings) -> tuple[str, ...]:
    """Return the devices of a new node, in the form of `--devices`."""
    devices = desired.value("initial_devices")
    return (str(devices),) if isinstance(devices, int) else tuple(devices)


def _check_storage_classes(desired: DesiredSettings, config: Config) -> None:
    """Raise Refused if an S3 storage class maps to a policy that does not exist."""
    if not config.storage_classes or desired.is_joining:
        return
    from proxy.s3.storage_class import validate_mapping

    if desired.applied is None:
        paths = init_data_dir.device_paths(desired.installation, initial_devices(desired))
        policies = init_data_dir.policies_for(len(paths))
    elif epoch := RingStore(desired.installation.ring).current():
        policies = epoch.policies
    else:
        return
    with _naming(desired, "storage_classes"):
        validate_mapping(config.storage_classes, policies)


def changes_of(desired: DesiredSettings, config: Config) -> list[Change]:
    """Return the differences between the applied configuration and `config`."""
    if desired.applied is None:
        return []
    old, new = (applied_values(desired.installation, each) for each in (desired.applied, config))
    changes = (Change(key, old.get(key), new.get(key)) for key in SETTINGS)
    return [change for change in changes if change.old != change.new]


def _describe_fixed(desired: DesiredSettings, change: Change) -> str:
    if change.key == "cluster_listen":
        return f"{desired.label(change.key)}: cluster mode cannot be disabled: set {change.old}"
    if change.key == "database":
        created = "with PostgreSQL" if change.old else "with SQLite"
    elif change.key == "without":
        created = f"with `compute` {'in' if COMPUTE in change.old else 'not in'} this list"
    else:
        created = f"with the value {change.old!r}"
    return (
        f"{desired.label(change.key)} cannot change, because the cloud was created {created}: "
        "undo the change, or create another cloud with --data"
    )


def check_fixed(desired: DesiredSettings, changes: Collection[Change]) -> None:
    """Raise Conflict for changes of settings that are fixed at creation."""
    if fixed := [_describe_fixed(desired, change) for change in changes if change.is_fixed]:
        raise Conflict("Settled", "\n".join(fixed))


def check_protections(desired: DesiredSettings, changes: Collection[Change]) -> None:
    """Raise Conflict if a node other than the primary node would turn off a protection.

    The change would apply to all nodes, but the operator may intend to change only this node.
    """
    for change in changes:
        if change.key in PROTECTIONS and not change.new and desired.is_shared(change.key):
            assert desired.applied is not None
            primary = Trust(desired.installation.identity).membership().keeper
            if primary != desired.applied.node:
                raise Conflict(
                    "SharedSetting",
                    f"{desired.label(change.key)} would turn off {change.key} on all nodes: do "
                    f"that on the primary node, {primary}, or run `ringstack config set "
                    f"{change.key} true` here",
                )


def check_changes(
    desired: DesiredSettings, config: Config, *, force_services: bool = False
) -> None:
    """Raise an error unless the state of the cloud allows every change of its settings.

    Raises:
        Conflict: A setting is fixed, or other nodes or a ring change depend on its value.
        Unavailable: A rename needs the database, which is unreachable.
    """
    installation, applied = desired.installation, desired.applied
    if applied is None:
        return
    changes = changes_of(desired, config)
    check_fixed(desired, changes)
    check_protections(desired, changes)

    def changed(*keys: str) -> list[str]:
        return [change.key for change in changes if change.key in keys]

    serves_other_nodes = applied.cluster_listen and not (applied.identity or applied.database)
    if (keys := changed(*ADDRESS_SETTINGS)) and serves_other_nodes:
        from ringstack.noded.primary import membership_of

        if len(membership_of(installation).members) > 1:
            text = "cannot change, because other nodes use this address to reach the APIs"
            raise Conflict("NotAlone", f"{desired.label(keys[0])} {text}")
    if changed("without") and not force_services:
        with _naming(desired, "without"):
            check_services_changeable(installation, applied, config.without)
    if keys := changed("cluster_listen", "plain_links"):
        with _naming(desired, *keys):
            readdress.check_cluster_change(installation, config)
    if keys := changed("node", "zone"):
        from ringstack.machine.rename import check_rename

        with _naming(desired, *keys):
            check_rename(installation, config)


def check_machine(desired: DesiredSettings, config: Config, keys: Collection[str]) -> None:
    """Raise Conflict or Refused unless this machine can listen on the configured addresses.

    `keys` names the changed settings. The ports of a running cloud count as available.
    """
    applied = desired.applied
    if config.cluster_listen and (applied is None or "cluster_listen" in keys):
        with _naming(desired, "cluster_listen"):
            readdress.check_cluster_listen(config.cluster_listen)
    readdress.check_addresses(config)
    is_running = applied is not None and desired.installation.supervisor_pid() is not None
    own_ports = {applied.object_port, applied.api_port} if applied and is_running else set()
    ports = (0 if port in own_ports else port for port in (config.object_port, config.api_port))
    check_ports_free(config.listen, *ports)
    if not is_running or "metrics.port" in keys:
        check_metrics_address(config)
