"""Tests that renamed fields of agent messages keep their encoded names.

The network agent also stores these messages in its state file.
"""

from __future__ import annotations

import msgspec
import pytest

from computed import contract as compute
from networkd import contract as network


@pytest.mark.parametrize(
    ("message", "field", "encoded_name"),
    [
        (compute.DesiredServer, "commands", "orders"),
        (compute.Observed, "command_done", "order_done"),
        (network.HostReport, "retained", "kept"),
        (network.Port, "hostname_set_us", "named_us"),
        (network.Port, "port_security", "guarded"),
    ],
)
def test_encoded_name(message: type[msgspec.Struct], field: str, encoded_name: str) -> None:
    encoded_names = {info.name: info.encode_name for info in msgspec.structs.fields(message)}
    assert encoded_names[field] == encoded_name
