"""A node of a newer release says more than this one understands: it is understood all the same, and handed on whole."""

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
from core.rpc.mtls import AUTHORITY_KEY, ROSTER
from noded import certificate_authority, primary, wire
from ring.build import build
from ring.draft import decode_draft, encode_draft
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch
from ring.goal import Goal, Throttle, decode_goal, decode_throttle, encode_goal, encode_throttle
from ring.store import RingStore
from tests.model import rings
from tests.tidy.source import modules
from tests.unit.noded.cluster import make_keeper

DRAFT = rings.draft(rings.devices(1, 3, 1), widths=(3,))
EPOCH = build(DRAFT, None).epoch
SECRETS = Secrets(b"k", b"t", "a", "s", "u", "k", "account")
SETTINGS = {"Settings", "Config", "Provider", "_Providers", "PropertyRule", "BackupTarget"}
OF_ONE_MACHINE = {"Served"}


def with_more(document: Any) -> Any:
    """Every object of a JSON document has a field more."""
    if isinstance(document, dict):
        return {key: with_more(value) for key, value in document.items()} | {"later": [1]}
    return [with_more(one) for one in document] if isinstance(document, list) else document


def newer_ring(epoch: Epoch) -> bytes:
    """The file of a ring whose devices, policies and description have more fields, and with a part of a new kind."""
    data = encode_epoch(epoch)
    count = int.from_bytes(data[12:14], "little")
    size = int.from_bytes(data[32:40], "little")
    start = 48 + 16 * count
    described = json.loads(data[start : start + size])
    for one in (*described["devices"], *described["policies"], described):
        one["later"] = {"x": 1}
    text = json.dumps(described, separators=(",", ":")).encode()
    old_front, front = -(-(start + size) // 64) * 64, -(-(start + 16 + len(text)) // 64) * 64
    entries = b""
    for at in range(48, start, 16):
        offset = int.from_bytes(data[at + 8 : at + 16], "little") - old_front + front
        entries += data[at : at + 8] + offset.to_bytes(8, "little")
    parts = data[old_front:-16]
    entries += b"\x01\x00\x09\x00" + (5).to_bytes(4, "little")
    entries += (front + len(parts)).to_bytes(8, "little")
    whole = front + len(parts) + 64 + 16
    head = data[:12] + (count + 1).to_bytes(2, "little") + data[14:32]
    head += len(text).to_bytes(8, "little") + whole.to_bytes(8, "little")
    body = (head + entries + text).ljust(front, b"\0") + parts + b"later".ljust(64, b"\0")
    return body + xxhash.xxh3_128_digest(body)


def test_a_newer_ring_is_used_and_handed_on_as_it_is(tmp_path: Path) -> None:
    """Whoever gets it from here has all of it, and nobody takes it for another epoch of the same number."""
    data = newer_ring(EPOCH)
    epoch = decode_epoch(data, "ring")
    assert (epoch.devices, epoch.policies) == (EPOCH.devices, EPOCH.policies)
    assert epoch.primaries(3, 3) == EPOCH.primaries(3, 3)
    assert encode_epoch(epoch) == data
    store = RingStore(tmp_path)
    path = store.write(epoch)
    assert path.read_bytes() == data
    store.write(decode_epoch(data, "from another node"))


def test_a_newer_list_of_nodes_keeps_its_signature(tmp_path: Path) -> None:
    """The keeper has signed also what is not understood here; what was added by somebody else has no signature."""
    alpha = make_keeper(tmp_path / "alpha")
    pem = primary.authority_pem(alpha.identity)
    document = json.loads((alpha.identity / ROSTER).read_bytes())
    newer = document | {"roster": with_more(document["roster"])}
    with pytest.raises(Corrupt, match="not signed"):
        certificate_authority.verify(pem, json.dumps(newer).encode())
    text = json.dumps(newer["roster"], separators=(",", ":")).encode()
    key = certificate_authority._load_key(alpha.identity / AUTHORITY_KEY)
    signature = msgspec.json.encode(key.sign(b"ringstack roster\0" + text))
    data = json.dumps(newer | {"signature": json.loads(signature)}, indent=2).encode()
    assert certificate_authority.verify(pem, data).roster == primary.roster_of(alpha)


ROSTER_OF_ONE = Signed(Membership(1, "a", (Member("a", "tls:h:1", 1, 1),)), b"s")
MANIFEST = manifest.Manifest("b", "v", 1 << 20, {0: manifest.Chunk("n", "d", 5)})
FILES: list[tuple[bytes, Callable[[bytes], Any]]] = [
    (encode_draft(DRAFT), lambda data: decode_draft(data, "draft")),
    (encode_goal(Goal(DRAFT, 1, 2, 3, 4)), lambda data: decode_goal(data, "goal")),
    (encode_signed(ROSTER_OF_ONE), decode_signed),
    (msgspec.json.encode(SECRETS), lambda data: msgspec.json.decode(data, type=Secrets)),
]


@pytest.mark.parametrize(("data", "read"), FILES)
def test_more_fields_change_nothing(data: bytes, read: Callable[[bytes], Any]) -> None:
    """In files that go from node to node."""
    assert read(json.dumps(with_more(json.loads(data))).encode()) == read(data)


def test_more_fields_of_a_backup_and_of_messages_change_nothing() -> None:
    """Messages are arrays, which grow at their end."""
    data = json.loads(manifest.encode(MANIFEST)) | {"later": 1}
    assert manifest.decode(json.dumps(data).encode(), None) == MANIFEST
    throttle = Throttle(4, paused=True)
    longer = json.dumps([*json.loads(encode_throttle(throttle)), "later"]).encode()
    assert decode_throttle(longer, "throttle") == throttle
    standing = wire.NodeStatus("n", 1, 2, throttle)
    told = msgspec.msgpack.decode(wire.encode(standing))
    told[3].append("later")
    assert wire.decode(msgspec.msgpack.encode([*told, "later"]), wire.NodeStatus) == standing


def test_only_what_an_operator_writes_himself_is_read_strictly() -> None:
    """There a typo is an error. Whatever is said between nodes must grow one day, while some are older."""
    strict = re.compile(r"^class (\w+)\([^)]*forbid_unknown_fields=True", re.MULTILINE)
    found = {name for one in modules() for name in strict.findall(one.text)}
    assert found <= SETTINGS | OF_ONE_MACHINE
    with pytest.raises(msgspec.ValidationError, match="regoin"):
        msgspec.json.decode(b'{"regoin": "x"}', type=Config)
