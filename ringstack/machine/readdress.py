"""Changing the address at which other nodes reach this node.

The primary node, or a controller, records the new address for the whole cluster.
"""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import os

import msgspec

from core.errors import Conflict, Refused, Unavailable
from core.installation import Config, Installation
from core.real import RealEnv, write_durably
from core.rpc.link import Link, split_host
from core.rpc.membership import Member, check_member
from core.rpc.mtls import Trust
from ring.device import Device
from ring.epoch import Epoch
from ring.file import decode_epoch
from ring.new_devices import next_address
from ring.store import RingStore
from ringstack.machine.listener import listener_at
from ringstack.noded import controllers, wire
from ringstack.noded.gossip import accept_membership, call_node

RESPONSE_TIMEOUT_S = 10.0
# Marker file in the data directory, kept until the ring and membership list have the new address.
READDRESS_MARKER = "readdressing"


def set_cluster_address(installation: Installation, listen: str, *, plain_links: bool) -> None:
    """Set or change the address at which other nodes reach this node.

    The change creates a new ring version (epoch), but moves no data.

    Raises:
        Conflict: A ring change is pending, or other nodes depend on the current setting.
        Refused: The address is invalid.
        Unavailable: The primary node is unreachable.
    """
    old = installation.config()
    config = msgspec.structs.replace(old, cluster_listen=listen, plain_links=plain_links)
    if config == old:
        return
    if _has_other_members(installation, old):
        check_cluster_change(installation, config)
        readdress(installation, listen)
        return
    with RingStore(installation.ring).locked():
        check_cluster_change(installation, config)
        write_durably(installation.data / READDRESS_MARKER, b"")
        installation.write_config(config)
    apply_new_address(installation)


def _has_other_members(installation: Installation, config: Config) -> bool:
    from ringstack.noded.primary import membership_of

    return config.cluster_listen is not None and len(membership_of(installation).members) > 1


def check_cluster_change(installation: Installation, config: Config) -> None:
    """Raise Conflict or Refused unless the node can take a new cluster address or link type."""
    old = installation.config()
    if _has_other_members(installation, old):
        _check_not_controller(installation, old, config)
        if config.plain_links != old.plain_links:
            raise Conflict("NotAlone", "--plain-links cannot change after other nodes have joined")
        _primary_address(Trust(installation.identity), old)
        return
    store = RingStore(installation.ring)
    draft, current = store.draft(), store.current()
    if current is None or current.joint or draft.devices != current.devices:
        raise Conflict("Staged", "a ring change is staged: apply or unstage it first")
    if any(device.node != old.node for device in draft.devices):
        raise Conflict(
            "NotAlone",
            "the cluster address cannot change, because other nodes use it to reach this node",
        )
    # Validate now, so that the change cannot be rejected after it has started.
    _addresses(installation, config, current)


def _check_not_controller(installation: Installation, old: Config, config: Config) -> None:
    from ringstack.noded.database_cluster.layout import controllers_of
    from ringstack.noded.database_cluster.record import read_record

    record, membership = read_record(installation), Trust(installation.identity).membership()
    is_controller = record is not None and old.node in controllers_of(record.cluster, membership)
    if is_controller and config.cluster_listen != old.cluster_listen:
        raise Conflict(
            "IsController",
            f"the database cluster reaches this controller at {old.cluster_listen}: restore that "
            f"address. To change it, first run `ringstack ha replace {old.node} OTHER` on another "
            "controller",
        )


def apply_new_address(installation: Installation) -> None:
    """Finish a pending address change in the ring and the membership list.

    The function is safe to interrupt and repeat.
    """
    marker = installation.data / READDRESS_MARKER
    if not marker.exists():
        return
    from ringstack.noded import primary

    config, store = installation.config(), RingStore(installation.ring)
    with store.locked():
        current = store.current()
        if config.cluster_listen is not None and current is not None:
            primary.create_cluster(installation, config)
            addresses = _addresses(installation, config, current)
            store.write_draft(store.draft().readdressed(addresses))
            if any(device.address != addresses[device.id] for device in current.devices):
                store.publish(current.readdressed(addresses))
        marker.unlink()


def _addresses(installation: Installation, config: Config, epoch: Epoch) -> dict[int, str]:
    """Return the addresses of a single node's devices under `config`, by device ID.

    Raises:
        Refused: No valid address can be assigned.
    """
    readdressed: list[Device] = []
    for device in epoch.devices:
        address = next_address(
            installation.objectd_base_address(config), readdressed, config.objectd_count
        )
        readdressed.append(dataclasses.replace(device, address=address))
    return {device.id: device.address for device in readdressed}


def check_cluster_syntax(address: str) -> None:
    """Raise Refused unless a cluster address has the form HOST:PORT."""
    try:
        check_member(Member("any", f"tls:{address}", 1, 1))
    except Refused:
        raise Refused("BadAddress", f"the address must be HOST:PORT, not {address!r}") from None


def check_cluster_listen(address: str) -> None:
    """Raise Refused if this node cannot listen on a cluster address.

    Call this before the address is saved anywhere.
    """
    check_cluster_syntax(address)
    try:
        listener_at(*split_host(address)).close()
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
        text = f"cannot listen on {address} ({reason}): choose another with --cluster-listen"
        raise Refused("BadAddress", text) from None


def readdress(installation: Installation, address: str) -> None:
    """Change this node's cluster address to `address` (HOST:PORT), idempotently.

    Raises:
        Conflict: This is the primary node or a controller, or the ring is changing.
        Unavailable: The primary node does not respond.
    """
    config, trust = installation.config(), Trust(installation.identity)
    primary_address = _primary_address(trust, config)
    response = asyncio.run(_send_readdress(installation, trust, primary_address, f"tls:{address}"))
    store = RingStore(installation.ring)
    accept_membership(trust, store, response.roster)
    store.store(decode_epoch(response.ring, "the primary node's ring"))
    installation.write_config(msgspec.structs.replace(config, cluster_listen=address))


def _primary_address(trust: Trust, config: Config) -> str:
    """Return the primary node's address, or raise Conflict on that node and on a controller."""
    membership = trust.membership()
    if config.node in membership.controllers:
        raise Conflict(
            "Controller",
            f"this is a controller node, and other nodes reach it at {config.cluster_listen}: "
            "restore that address on this machine, or first move the role with `ringstack ha "
            f"replace {config.node} NEW_NODE`",
        )
    primary_member = membership.member(membership.keeper)
    if primary_member is None or primary_member.name == config.node:
        raise Conflict(
            "Keeper",
            (
                "this is the primary node, and other nodes reach it at "
                f"{config.cluster_listen}: restore that address on this machine"
            ),
        )
    return primary_member.address


async def _send_readdress(
    installation: Installation, trust: Trust, primary_address: str, address: str
) -> wire.Readdressed:
    if trust.membership().controllers:
        reply = await controllers.call_controller(
            RealEnv(), installation, wire.READDRESS, wire.encode(address)
        )
        return wire.decode(reply, wire.Readdressed)
    link = Link(RealEnv(), primary_address, installation.secrets().cluster_key, trust=trust)
    try:
        if not await link.wait_up(RESPONSE_TIMEOUT_S):
            raise Unavailable(
                "NoKeeper", f"the primary node at {primary_address} is unreachable: try again"
            )
        reply = await call_node(link, wire.READDRESS, wire.encode(address))
        return wire.decode(reply, wire.Readdressed)
    finally:
        link.close()


def check_addresses(config: Config) -> None:
    """Raise Conflict, with a remedy, if a configured address is not on this machine."""
    hosts_by_option = {"--listen ADDRESS": config.listen}
    if config.cluster_listen is not None:
        hosts_by_option["--cluster-listen ADDRESS:PORT"] = split_host(config.cluster_listen)[0]
    missing = {
        option: host for option, host in hosts_by_option.items() if not _is_local_address(host)
    }
    if missing:
        raise Conflict(
            "NoAddress",
            (
                "this machine no longer has the address "
                f"{', '.join(sorted(set(missing.values())))}: start with the new address "
                f"(`ringstack up {' '.join(missing)}`)"
            ),
        )


def _is_local_address(host: str) -> bool:
    try:
        listener_at(host, 0).close()
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True
