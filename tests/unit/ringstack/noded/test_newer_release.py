"""Tests that data from a newer release is readable and is forwarded unchanged."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
import xxhash

from blockd.backup import manifest
from core.errors import Corrupt
from core.installation import Config, Secrets
from core.rpc.membership import Member, Membership, Signed, decode_signed, encode_signed
from core.rpc.mtls import AUTHORITY_KEY, MEMBERSHIP_FILE
from ring.build import build
from ring.draft import decode_draft, encode_draft
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch
from ring.goal import Goal, Throttle, decode_goal, decode_throttle, encode_goal, encode_throttle
from ring.store import RingStore
from ringstack.noded import certificate_authority, primary, wire
from tests.model import rings
from tests.tidy.source import modules
from tests.unit.ringstack.noded.cluster import create_primary

DRAFT = rings.draft(rings.devices(1, 3, 1), widths=(3,))
EPOCH = build(DRAFT, None).epoch
SECRETS = Secrets(b"k", b"t", "a", "s", "u", "k", "account")
OPERATOR_WRITTEN_CLASSES = {
    "Initial",
    "Admin",
    "Bucket",
    "User",
    "Config",
    "Provider",
    "_Providers",
}  # And all in core/settings/.
NODE_LOCAL_CLASSES = {"Served"}
# An unknown field of these classes could be a restriction, so an older node must deny access.
FAIL_CLOSED_CLASSES = {"ScopedKey"}
# JSON attributes of SQS and SNS that a client submits. An unknown field must not be ignored.
CLIENT_WRITTEN_CLASSES = {
    "TargetRequest",
    "Rule",
    "_NewProject",
    "_AllowPolicy",
    "_RedrivePolicy",
    "_Section",
}


def with_extra_fields(document: Any) -> Any:
    """Return a JSON document with an extra field in every object."""
    if isinstance(document, dict):
        return {key: with_extra_fields(value) for key, value in document.items()} | {"later": [1]}
    return (
        [with_extra_fields(item) for item in document] if isinstance(document, list) else document
    )


def newer_ring(epoch: Epoch) -> bytes:
    """Return a ring file with extra fields and a section of an unknown type."""
    data = encode_epoch(epoch)
    count = int.from_bytes(data[12:14], "little")
    size = int.from_bytes(data[32:40], "little")
    start = 48 + 16 * count
    description = json.loads(data[start : start + size])
    for entry in (*description["devices"], *description["policies"], description):
        entry["later"] = {"x": 1}
    text = json.dumps(description, separators=(",", ":")).encode()
    old_data_start, data_start = (
        -(-(start + size) // 64) * 64,
        -(-(start + 16 + len(text)) // 64) * 64,
    )
    entries = b""
    for at in range(48, start, 16):
        offset = int.from_bytes(data[at + 8 : at + 16], "little") - old_data_start + data_start
        entries += data[at : at + 8] + offset.to_bytes(8, "little")
    parts = data[old_data_start:-16]
    entries += b"\x01\x00\x09\x00" + (5).to_bytes(4, "little")
    entries += (data_start + len(parts)).to_bytes(8, "little")
    total_bytes = data_start + len(parts) + 64 + 16
    head = data[:12] + (count + 1).to_bytes(2, "little") + data[14:32]
    head += len(text).to_bytes(8, "little") + total_bytes.to_bytes(8, "little")
    body = (head + entries + text).ljust(data_start, b"\0") + parts + b"later".ljust(64, b"\0")
    return body + xxhash.xxh3_128_digest(body)


def test_newer_ring_is_usable_and_forwarded_unchanged(tmp_path: Path) -> None:
    """Recipients get the complete file.

    It therefore does not conflict with the same epoch from another node.
    """
    data = newer_ring(EPOCH)
    epoch = decode_epoch(data, "ring")
    assert (epoch.devices, epoch.policies) == (EPOCH.devices, EPOCH.policies)
    assert epoch.primaries(3, 3) == EPOCH.primaries(3, 3)
    assert encode_epoch(epoch) == data
    store = RingStore(tmp_path)
    path = store.write(epoch)
    assert path.read_bytes() == data
    store.write(decode_epoch(data, "from another node"))


def test_newer_membership_list_keeps_its_signature(tmp_path: Path) -> None:
    """The signature covers unknown fields too, so fields added by others are rejected."""
    alpha = create_primary(tmp_path / "alpha")
    pem = primary.authority_pem(alpha.identity)
    document = json.loads((alpha.identity / MEMBERSHIP_FILE).read_bytes())
    newer = document | {"roster": with_extra_fields(document["roster"])}
    with pytest.raises(Corrupt, match="not signed"):
        certificate_authority.verify(pem, json.dumps(newer).encode())
    text = json.dumps(newer["roster"], separators=(",", ":")).encode()
    key = certificate_authority._load_key(alpha.identity / AUTHORITY_KEY)
    signature = msgspec.json.encode(key.sign(b"ringstack roster\0" + text))
    data = json.dumps(newer | {"signature": json.loads(signature)}, indent=2).encode()
    assert certificate_authority.verify(pem, data).roster == primary.membership_of(alpha)


SINGLE_NODE_MEMBERSHIP = Signed(Membership(1, "a", (Member("a", "tls:h:1", 1, 1),)), b"s")
MANIFEST = manifest.Manifest("b", "v", 1 << 20, {0: manifest.Chunk("n", "d", 5)})
FILES: list[tuple[bytes, Callable[[bytes], Any]]] = [
    (encode_draft(DRAFT), lambda data: decode_draft(data, "draft")),
    (encode_goal(Goal(DRAFT, 1, 2, 3, 4)), lambda data: decode_goal(data, "goal")),
    (encode_signed(SINGLE_NODE_MEMBERSHIP), decode_signed),
    (msgspec.json.encode(SECRETS), lambda data: msgspec.json.decode(data, type=Secrets)),
]


@pytest.mark.parametrize(("data", "read"), FILES)
def test_unknown_fields_in_shared_files_are_ignored(
    data: bytes, read: Callable[[bytes], Any]
) -> None:
    """These files are exchanged between nodes."""
    assert read(json.dumps(with_extra_fields(json.loads(data))).encode()) == read(data)


def test_unknown_fields_in_backups_and_messages_are_ignored() -> None:
    """Messages are arrays, and new fields are appended at the end."""
    data = json.loads(manifest.encode(MANIFEST)) | {"later": 1}
    assert manifest.decode(json.dumps(data).encode(), None) == MANIFEST
    throttle = Throttle(4, paused=True)
    longer = json.dumps([*json.loads(encode_throttle(throttle)), "later"]).encode()
    assert decode_throttle(longer, "throttle") == throttle
    node_status = wire.NodeStatus("n", 1, 2, throttle)
    fields = msgspec.msgpack.decode(wire.encode(node_status))
    fields[3].append("later")
    assert wire.decode(msgspec.msgpack.encode([*fields, "later"]), wire.NodeStatus) == node_status


def test_only_operator_written_files_are_parsed_strictly() -> None:
    """A typo in those files must be an error.

    Data exchanged between nodes must be extensible while some nodes are older.
    """
    strict = re.compile(r"^class (\w+)\([^)]*forbid_unknown_fields=True", re.MULTILINE)
    others = [module for module in modules() if not module.path.startswith("core/settings/")]
    strict_classes = {name for module in others for name in strict.findall(module.text)}
    user_written = OPERATOR_WRITTEN_CLASSES | CLIENT_WRITTEN_CLASSES
    assert strict_classes <= user_written | NODE_LOCAL_CLASSES | FAIL_CLOSED_CLASSES
    with pytest.raises(msgspec.ValidationError, match="regoin"):
        msgspec.json.decode(b'{"regoin": "x"}', type=Config)
