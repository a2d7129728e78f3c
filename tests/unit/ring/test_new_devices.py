"""Tests for the names and addresses of new devices."""

from __future__ import annotations

import dataclasses

import pytest

from core.errors import Refused
from ring.new_devices import new_devices, next_address

PATHS = ("/a", "/b", "/c", "/d")


def test_single_machine_devices_get_one_socket_each() -> None:
    """The device names have no node prefix."""
    devices = new_devices(PATHS, node="n", zone=1, region=1, listen="unix:/run")
    assert [device.address for device in devices] == [
        f"unix:/run/objectd-{n}.sock" for n in range(4)
    ]
    assert [device.name for device in devices] == ["d0", "d1", "d2", "d3"]


def test_cluster_devices_use_ports_above_the_node_port() -> None:
    """Names are prefixed with the node to be unique, and a port gap is filled first."""
    devices = new_devices(
        PATHS[:3], node="n1", zone=2, region=3, listen="tls:[::1]:7100", first_id=4
    )
    assert [(device.id, device.name) for device in devices] == [
        (4, "n1-d0"),
        (5, "n1-d1"),
        (6, "n1-d2"),
    ]
    assert [device.address for device in devices] == [f"tls:[::1]:{7101 + n}" for n in range(3)]
    assert {(device.node, device.zone, device.region) for device in devices} == {("n1", 2, 3)}
    assert next_address("tls:[::1]:7100", devices[1:], None) == "tls:[::1]:7101"


def test_devices_share_processes_when_objectd_count_is_limited() -> None:
    """The process with the fewest devices gets the next one."""
    devices = new_devices(PATHS, node="n1", zone=1, region=1, listen="tcp:h:7100", objectd_count=2)
    assert [device.address[-4:] for device in devices] == ["7101", "7102", "7101", "7102"]
    moved = [dataclasses.replace(device, address="tcp:h:7101") for device in devices[:3]]
    assert next_address("tcp:h:7100", [*moved, devices[1]], 2) == "tcp:h:7102"


def test_port_exhaustion_is_rejected() -> None:
    with pytest.raises(Refused, match="no port above 65535"):
        next_address("tls:h:65535", (), None)
