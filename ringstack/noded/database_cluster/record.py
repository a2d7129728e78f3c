"""A node's files in `DATA/ha`, and the URL with which the node reaches the managed database.

The supervisor imports this module, so it imports little.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote, urlencode

import msgspec

from core import node_ports
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.installation import Installation, database_url
from core.node_ports import node_port
from core.real import make_directory, write_durably
from core.rpc.membership import Member, Membership
from core.rpc.mtls import Trust
from ringstack.noded.database_cluster import layout

MANAGED = "application_name=ringstack-managed"


def ha_directory(installation: Installation) -> Path:
    """Return the directory of the record, the certificates and the keys."""
    return installation.data / "ha"


def record_path(installation: Installation) -> Path:
    """Return the path of the record, which exists only in a cloud with a managed database."""
    return ha_directory(installation) / "record.json"


def certificate_path(installation: Installation, kind: str) -> Path:
    """Return the path of this node's `MEMBER` or `CLIENT` certificate."""
    return ha_directory(installation) / f"{kind}.crt"


def key_path(installation: Installation, kind: str) -> Path:
    """Return the path of the private key of this node's `MEMBER` or `CLIENT` certificate."""
    return ha_directory(installation) / f"{kind}.key"


def authority_path(installation: Installation, kind: str) -> Path:
    """Return the path of an authority's certificate."""
    return ha_directory(installation) / f"{kind}-authority.crt"


def authority_key_path(installation: Installation, kind: str) -> Path:
    """Return the path of an authority's private key, which only controller nodes have."""
    return ha_directory(installation) / f"{kind}-authority.key"


def read_record(installation: Installation) -> layout.Record | None:
    """Return the node's record, or None if it has none. Raises Corrupt for a damaged file."""
    path = record_path(installation)
    try:
        return msgspec.json.decode(path.read_bytes(), type=layout.Record)
    except FileNotFoundError:
        return None
    except DECODE_ERRORS as error:
        raise Corrupt("BadFile", f"{path}: {error}: restore the file from a backup") from None


def write_record(installation: Installation, record: layout.Record) -> None:
    """Store the authorities' certificates and then the record durably. Raises OSError."""
    make_directory(ha_directory(installation))
    for kind, pem in record.cluster.authorities.items():
        write_durably(authority_path(installation, kind), pem.encode())
    document = msgspec.json.format(msgspec.json.encode(record), indent=2) + b"\n"
    write_durably(record_path(installation), document)


def controller_members(record: layout.Record, membership: Membership) -> list[Member]:
    """Return the entries of the controller nodes in the membership list."""
    members = map(membership.member, layout.controllers_of(record.cluster, membership))
    return [member for member in members if member is not None]


def is_managed(url: str) -> bool:
    """Return True if a database URL is that of a managed database."""
    return quote(MANAGED) in url


def managed_url(installation: Installation, cluster_listen: str) -> str:
    """Return the SQLAlchemy URL of the managed database, through the node's own HAProxy."""
    port = node_port(cluster_listen, node_ports.DATABASE_PROXY)
    return _url(installation, [f"{layout.loopback_host(cluster_listen)}:{port}"])


def reachable_url(installation: Installation) -> str:
    """Return the URL of the control plane's database for a command that a stopped node can run.

    A stopped node has no HAProxy, so it connects to the controllers of a managed database directly.
    """
    config = installation.config()
    record = read_record(installation) if is_managed(config.database) else None
    if record is None or installation.supervisor_pid() is not None:
        return database_url(installation, config)
    members = controller_members(record, Trust(installation.identity).membership())
    addresses = [member.address for member in members]
    return _url(
        installation,
        [f"{layout.host_of(at)}:{node_port(at, node_ports.POSTGRESQL)}" for at in addresses],
    )


def _url(installation: Installation, servers: Sequence[str]) -> str:
    # asyncpg accepts the paths of certificates only inside a DSN.
    options = {
        "sslmode": "verify-ca",  # The authority signs only the certificates of controllers.
        "sslrootcert": authority_path(installation, layout.MEMBER),
        "sslcert": certificate_path(installation, layout.CLIENT),
        "sslkey": key_path(installation, layout.CLIENT),
        # A HAProxy that has just started can select a standby.
        "target_session_attrs": "primary",
    }
    query = urlencode(options, safe="/", quote_via=quote)
    dsn = f"postgresql://{','.join(servers)}?{MANAGED}&{query}"
    return f"postgresql+asyncpg://{layout.ROLE}@/{layout.DATABASE}?dsn={quote(dsn, safe='/:?,')}"
