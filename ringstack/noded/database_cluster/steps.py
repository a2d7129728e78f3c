"""The changes that `ringstack ha` makes on one node. Each is idempotent and blocks its thread."""

from __future__ import annotations

import re
import time

import msgspec

from core.errors import Conflict, Refused, Unavailable
from core.installation import Installation
from core.real import make_directory, write_durably
from ringstack.noded.database_cluster import seat_files
from ringstack.noded.database_cluster.inspection import supervised_daemons
from ringstack.noded.database_cluster.layout import CLIENT, ETCD, MEMBER, PATRONI, Record
from ringstack.noded.database_cluster.messages import Configure, Vacate
from ringstack.noded.database_cluster.record import (
    authority_key_path,
    certificate_path,
    ha_directory,
    key_path,
    managed_url,
    read_record,
    write_record,
)

SEAT_ID = re.compile(r"[0-9a-f]{16}\Z")
STOP_TIMEOUT_S = 90.0
POLL_S = 0.2


def configure(installation: Installation, step: Configure) -> None:
    """Store the node's certificates, and then the record that makes the supervisor start daemons.

    Raises:
        Conflict: The node uses another database cluster, or has another seat.
        Refused: The step is invalid, or the database user does not exist.
    """
    old, new = read_record(installation), Record(step.cluster, step.seat)
    kinds = {*step.certificates, *step.authority_keys, *step.cluster.authorities}
    if kinds != {MEMBER, CLIENT} or (step.seat and not SEAT_ID.match(step.seat.id)):
        raise Refused("BadStep", "the configuration of the database cluster is malformed")
    if old and old.cluster.id != step.cluster.id and installation.config().database:
        raise Conflict("OtherCluster", "the node already uses another database cluster")
    if old and old.seat:
        if step.seat is None or step.seat.id != old.seat.id:
            raise Conflict("HasSeat", "the node still has the files of another database member")
        return
    make_directory(ha_directory(installation))
    for kind, certificate in step.certificates.items():
        write_durably(certificate_path(installation, kind), certificate)
    for kind, key in step.authority_keys.items():
        write_durably(authority_key_path(installation, kind), key)
    if step.seat is not None:
        new = Record(
            step.cluster, step.seat, seat_files.create_directory(installation, step.seat.id)
        )
    if new != old:
        write_record(installation, new)


def establish(installation: Installation, seat_id: str) -> None:
    """Record that the seat has replicated, or raise Conflict if the node has another seat."""
    record = read_record(installation)
    if record is None or record.seat is None or record.seat.id != seat_id:
        raise Conflict("OtherSeat", "another command has replaced the node's database member")
    seat = msgspec.structs.replace(record.seat, is_established=True)
    write_record(installation, msgspec.structs.replace(record, seat=seat))


def vacate(installation: Installation, step: Vacate) -> None:
    """Stop the seat's daemons and delete its files.

    Raises:
        Unavailable: The daemons did not stop.
    """
    record = read_record(installation)
    if record is None or (record.seat is not None and record.seat.id != step.seat_id):
        return
    # The record keeps the directory, so that a repetition deletes the remaining files.
    write_record(installation, msgspec.structs.replace(record, seat=None))
    deadline = time.monotonic() + STOP_TIMEOUT_S
    while supervised_daemons(installation).keys() & {ETCD, PATRONI}:
        if time.monotonic() > deadline:
            text = "etcd and Patroni did not stop: see `ringstack logs supervisor`"
            raise Unavailable("StillRunning", text)
        time.sleep(POLL_S)
    if record.directory:
        seat_files.delete_directory(installation, record)
    if not step.keep_keys:
        for kind in (MEMBER, CLIENT):
            authority_key_path(installation, kind).unlink(missing_ok=True)
        certificate_path(installation, MEMBER).unlink(missing_ok=True)
        key_path(installation, MEMBER).unlink(missing_ok=True)
    write_record(installation, Record(record.cluster))


def use_database(installation: Installation, cluster_id: str) -> None:
    """Make the managed database the node's database, in one atomic write.

    The supervisor then starts the APIs. `ringstack.toml` needs no change, because `ringstack up`
    derives the URL of a managed database.

    Raises:
        Conflict: The node is not configured for this cluster.
    """
    record, config = read_record(installation), installation.config()
    if record is None or record.cluster.id != cluster_id or config.cluster_listen is None:
        raise Conflict("OtherCluster", "the node has no certificate for this database cluster")
    url = managed_url(installation, config.cluster_listen)
    if (config.database, config.identity) != (url, ""):
        installation.write_config(msgspec.structs.replace(config, database=url, identity=""))
