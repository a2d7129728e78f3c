"""The configurations of etcd, Patroni and HAProxy. Pure.

Node names and addresses come from the signed membership list, whose syntax excludes spaces and
quotes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from core import node_ports
from core.node_ports import node_port
from core.rpc.membership import Member
from ringstack.noded.database_cluster.layout import (
    CLIENT,
    DATABASE,
    MEMBER,
    REPLICATOR,
    ROLE,
    SUPERUSER,
    Seat,
    common_name,
    host_of,
    loopback_host,
)

# The files in a member's directory. The database user can write only below `STATE`.
CERTIFICATE, KEY, AUTHORITY = "member.crt", "member.key", "member-authority.crt"
BOTH_AUTHORITIES = "authorities.crt"
PATRONI_FILE = "patroni.yml"
STATE = "state"
ETCD_DATA = f"{STATE}/etcd"
POSTGRESQL_DATA = f"{STATE}/postgresql"

LEADER_TTL_S = 20  # The minimum that Patroni 4 accepts.
CONNECTIONS_MAX = 500  # A node uses about five, and up to 20 once it has been busy.
RETAINED_WAL = "1GB"  # A standby that misses more than this must be copied again.


class Site(NamedTuple):
    """One controller node, as its configurations describe it.

    Attributes:
        member: The node's entry in the membership list.
        bind_host: The IP address of the node's cluster address, with brackets for IPv6.
        directory: The absolute path of the seat's directory.
        seat: The node's seat.
    """

    member: Member
    bind_host: str
    directory: str
    seat: Seat

    def listen(self, offset: int) -> str:
        """Return the IP address and port on which a daemon listens."""
        return f"{self.bind_host}:{node_port(self.member.address, offset)}"

    def path(self, name: str) -> str:
        """Return the absolute path of a file in the seat's directory."""
        return f"{self.directory}/{name}"


def endpoint(member: Member, offset: int) -> str:
    """Return the HOST:PORT at which other nodes reach a daemon of a node."""
    return f"{host_of(member.address)}:{node_port(member.address, offset)}"


def etcd_endpoint(member: Member) -> str:
    """Return the HOST:PORT of a controller's etcd, which serves only clients on its own machine."""
    return f"{loopback_host(member.address)}:{node_port(member.address, node_ports.ETCD_CLIENT)}"


def peer_url(member: Member) -> str:
    """Return the URL that identifies a controller in etcd's member list."""
    return f"https://{endpoint(member, node_ports.ETCD_PEER)}"


def etcd_arguments(site: Site, controllers: Sequence[Member]) -> list[str]:
    """Return the arguments of etcd. It ignores the `initial` options once it has data."""
    options = {
        "name": site.member.name,
        "data-dir": site.path(ETCD_DATA),
        "listen-client-urls": f"https://{etcd_endpoint(site.member)}",
        "advertise-client-urls": f"https://{etcd_endpoint(site.member)}",
        "listen-peer-urls": f"https://{site.listen(node_ports.ETCD_PEER)}",
        "initial-advertise-peer-urls": peer_url(site.member),
        "initial-cluster": ",".join(f"{peer.name}={peer_url(peer)}" for peer in controllers),
        "initial-cluster-state": "new" if site.seat.is_founder else "existing",
        "initial-cluster-token": site.seat.id,  # The founders share their seat's ID.
        "pre-vote": "true",  # A member that returns from a partition causes no election.
        "heartbeat-interval": "200",  # The longest that the default election timeout allows.
        "auto-compaction-retention": "1",
        "snapshot-count": "5000",
        "logger": "zap",
        "log-level": "warn",
        # On a machine with several addresses, the source address can differ from the certificate's.
        "experimental-peer-skip-client-san-verification": "true",
    }
    for prefix in ("", "peer-"):
        options |= {
            f"{prefix}cert-file": site.path(CERTIFICATE),
            f"{prefix}key-file": site.path(KEY),
            f"{prefix}trusted-ca-file": site.path(AUTHORITY),
            f"{prefix}client-cert-auth": "true",
        }
    return [f"--{name}={value}" for name, value in options.items()]


def user_mappings(controllers: Sequence[str], nodes: Sequence[str]) -> list[tuple[str, str]]:
    """Return each certificate name that PostgreSQL accepts, with a role that it may use."""
    return [
        *(
            (common_name(MEMBER, name), role)
            for name in controllers
            for role in (SUPERUSER, REPLICATOR)
        ),
        *((common_name(CLIENT, name), ROLE) for name in nodes),
    ]


def patroni_settings(
    site: Site, programs: str, mappings: Sequence[tuple[str, str]]
) -> dict[str, Any]:
    """Return Patroni's configuration.

    Args:
        site: This controller.
        programs: The directory of PostgreSQL's programs.
        mappings: The result of `user_mappings`.
    """
    certificate, key, authority = map(site.path, (CERTIFICATE, KEY, AUTHORITY))
    tls = {"sslmode": "verify-ca", "sslrootcert": authority, "sslcert": certificate, "sslkey": key}
    settings: dict[str, Any] = {
        "scope": "ringstack",
        "name": site.member.name,
        "log": {"format": "%(levelname)s: %(message)s", "deduplicate_heartbeat_logs": True},
        "restapi": {
            "listen": site.listen(node_ports.PATRONI),
            "connect_address": endpoint(site.member, node_ports.PATRONI),
            "certfile": certificate,
            "keyfile": key,
            "cafile": authority,
            "verify_client": "optional",  # Every request except a health check needs a certificate.
        },
        "ctl": {"cacert": authority, "certfile": certificate, "keyfile": key},
        "etcd3": {
            "hosts": [etcd_endpoint(site.member)],
            "use_proxies": True,  # A watch on a failed remote member would delay the failover.
            "protocol": "https",
            "cacert": authority,
            "cert": certificate,
            "key": key,
        },
        "watchdog": {"mode": "off"},  # An old primary cannot commit without a standby.
        "postgresql": {
            "listen": site.listen(node_ports.POSTGRESQL),
            "connect_address": endpoint(site.member, node_ports.POSTGRESQL),
            "data_dir": site.path(POSTGRESQL_DATA),
            "bin_dir": programs,
            "pgpass": site.path(f"{STATE}/pgpass"),
            "authentication": {
                "superuser": {"username": SUPERUSER, **tls},
                "replication": {"username": REPLICATOR, **tls},
            },
            "pg_hba": [
                f"hostssl {DATABASE} {ROLE} all cert map=nodes",
                f"hostssl all {SUPERUSER} all cert map=nodes",
                f"hostssl replication {REPLICATOR} all cert map=nodes",
            ],
            "pg_ident": [f"nodes {name} {role}" for name, role in mappings],
            "basebackup": [{"checkpoint": "fast"}],
            "remove_data_directory_on_rewind_failure": True,
            "parameters": {
                "unix_socket_directories": "",
                "ssl": "on",
                "ssl_min_protocol_version": "TLSv1.3",
                "ssl_ca_file": site.path(BOTH_AUTHORITIES),
                "ssl_cert_file": certificate,
                "ssl_key_file": key,
                "shared_buffers": "64MB",
                "wal_sender_timeout": "15s",
                "wal_receiver_timeout": "15s",
                # A statement or an error's detail can contain the values of a row.
                "log_min_error_statement": "panic",
                "log_error_verbosity": "terse",
                "log_checkpoints": "off",
                "log_line_prefix": "postgres[%p] ",
            },
        },
    }
    # Without this section, a member that has lost its files cannot create an empty database.
    if site.seat.is_founder and not site.seat.is_established:
        settings["bootstrap"] = _bootstrap_settings()
    return settings


def _bootstrap_settings() -> dict[str, Any]:
    parameters = {
        "max_connections": CONNECTIONS_MAX,
        "max_slot_wal_keep_size": RETAINED_WAL,
        "wal_keep_size": RETAINED_WAL,  # Patroni drops an absent member's slot after 30 minutes.
    }
    return {
        "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
        "dcs": {
            "ttl": LEADER_TTL_S,
            "loop_wait": 2,
            "retry_timeout": 8,
            # A commit waits for either standby, and never succeeds without one.
            "synchronous_mode": "quorum",
            "synchronous_mode_strict": True,
            "postgresql": {"use_pg_rewind": True, "parameters": parameters},
        },
    }


def haproxy_settings(cluster_listen: str, controllers: Sequence[Member], authority: str) -> str:
    """Return the configuration of a node's HAProxy. `authority` is the path of a certificate."""
    port = node_port(cluster_listen, node_ports.DATABASE_PROXY)
    lines = [
        "global",
        f"  maxconn {CONNECTIONS_MAX // 2}",
        "  nbthread 1",
        "  max-spread-checks 1ms",
        "  noreuseport",
        "listen primary",
        f"  bind {loopback_host(cluster_listen)}:{port}",
        "  mode tcp",
        "  retries 0",
        "  timeout connect 3s",
        "  timeout check 3s",
        "  timeout client 24d",
        "  timeout server 24d",
        # Every server counts as up until its first check has failed.
        "  tcp-request connection reject if { nbsrv(primary) gt 1 }",
        "  option httpchk GET /primary",
        "  default-server inter 1s fastinter 500ms fall 3 rise 1 init-addr libc,none",
        "  default-server on-marked-down shutdown-sessions",
        f"  default-server check check-ssl verify required ca-file {authority}",
        # A check resumes a TLS 1.2 session without a key exchange, which halves its CPU time.
        "  default-server ssl-min-ver TLSv1.2 ssl-max-ver TLSv1.2",
        *(
            f"  server {member.name} {endpoint(member, node_ports.POSTGRESQL)}"
            f" port {node_port(member.address, node_ports.PATRONI)}"
            for member in controllers
        ),
    ]
    return "\n".join(lines) + "\n"
