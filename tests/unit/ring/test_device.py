from __future__ import annotations

import dataclasses
import math

import pytest

from core.errors import Refused
from ring.device import DEVICES_MAX, Device, check_devices
from tests.model import rings

VALID_DEVICE = Device(1, "disk-1", 1, 2, "host-1", "tcp:127.0.0.1:7001", "/srv/1", 100)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("id", -1),
        ("id", True),
        ("id", 2**31),
        ("name", ""),
        ("name", "-x"),
        ("name", "a/b"),
        ("name", "x" * 65),
        ("name", "x\n"),
        ("region", -1),
        ("zone", 65_536),
        ("zone", "1"),
        ("node", ""),
        ("node", "tcp:127.0.0.1:7001"),
        ("node", "two words"),
        ("address", "127.0.0.1:7001"),
        ("address", "tcp:127.0.0.1"),
        ("address", "tcp:127.0.0.1:0"),
        ("address", "tcp:127.0.0.1:65536"),
        ("address", "unix:"),
        ("address", "unix:a\nb"),
        ("path", ""),
        ("path", "a\x00b"),
        ("weight", -1.0),
        ("weight", math.nan),
        ("weight", math.inf),
        ("weight", "1"),
        ("weight", True),
    ],
)
def test_invalid_field_is_rejected_with_its_value(field: str, value: object) -> None:
    with pytest.raises(Refused) as caught:
        dataclasses.replace(VALID_DEVICE, **{field: value})
    assert caught.value.code == "InvalidDevice"
    assert repr(value) in caught.value.message


@pytest.mark.parametrize(
    "address", ["unix:run/objectd-0.sock", "tcp:[::1]:7001", "tcp:host.lan:1", "tls:10.0.0.1:7101"]
)
def test_all_address_types_are_accepted(address: str) -> None:
    """The cases cover local and remote addresses, with IPv6 in brackets."""
    assert dataclasses.replace(VALID_DEVICE, address=address).address == address


def test_integer_weight_becomes_a_float() -> None:
    """Equal devices must encode to equal bytes."""
    assert isinstance(VALID_DEVICE.weight, float)


def test_two_devices_may_not_share_an_id_or_a_name() -> None:
    """Tables and moves identify a device by its ID."""
    with pytest.raises(Refused, match="id 1"):
        check_devices((VALID_DEVICE, dataclasses.replace(VALID_DEVICE, name="other")))
    with pytest.raises(Refused, match="disk-1"):
        check_devices((VALID_DEVICE, dataclasses.replace(VALID_DEVICE, id=2)))


def test_device_count_is_limited_to_16_bits() -> None:
    """The tables store 16-bit device positions."""
    device = rings.device(0)
    with pytest.raises(Refused, match="65536 devices"):
        check_devices((device,) * (DEVICES_MAX + 1))
