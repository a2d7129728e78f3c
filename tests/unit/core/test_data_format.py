"""Tests that newer data formats are rejected and that format changes raise the version."""

from __future__ import annotations

import importlib
import json
from pathlib import Path

import msgspec
import pytest
import xxhash

from core.checksummed_json import with_sum, without_sum
from core.data_format import DATA_FORMAT, FIRST_SHARED_FORMAT, SHARED_FORMAT_MAX
from core.errors import Corrupt, Refused
from core.installation import CONFIG, IDENTITY, Config, Installation
from core.rpc import frame
from core.sql.migration import revisions_of
from objectd.identity import DeviceIdentity, read_identity
from objectd.main import check_identity
from ringstack.apid.schema_revisions import known_revisions
from ringstack.apid.services import SCHEMA_OWNERS, SERVICES
from ringstack.upgrade.rollback import PREVIOUS_KEYS
from tests.unit.ringstack.noded.cluster import create_primary

DEVICE = DeviceIdentity(3, "d3", "installation", 10, 7)

VERSION_CONSTANTS = (
    "blockd.backup.manifest:FORMAT",
    "blockd.agent.spool:MAGIC",
    "ringstack.services.telemetry.store.block:MAGIC",
    "ringstack.services.telemetry.store.entry:MAGIC",
    "objectd.log.hints:VERSION",
    "objectd.index.interface:FORMAT",
    "objectd.log.record:VERSION",
    "ring.draft:FORMAT",
    "ring.file:VERSION",
    "volume.format.entry:VERSION",
    "volume.format.state:VERSION",
)
STORED_RECORDS = (
    "core.installation:Secrets",
    "core.rpc.membership:Membership",
    "objectd.state:DeviceState",
    "store.changes.backlog:Backlog",
    "store.changes.backlog:Change",
    "store.envelope:Envelope",
    "store.pending_changes:ChangeList",
    "store.pending_changes:PendingChange",
    "store.record:AccountRecord",
    "store.record:ContainerRecord",
    "store.record:Extent",
    "store.record:ObjectRecord",
    "store.record:PageRef",
    "store.record:PartMark",
    "store.record:Shard",
    "store.record:Split",
    "store.record:Summary",
    "store.record:Versions",
    "volume.format.checkpoint:Root",
    "volume.format.state:Checkpoint",
    "volume.format.state:Pin",
    "volume.format.state:VolumeState",
)
# The order of the schemas in the fingerprint. Append a new service.
SCHEMA_ORDER = """messaging identity load-balancer block-storage compute-api database ec2
    managed-guests image baremetal telemetry network cluster key-manager data-processing
    orchestration""".split()  # noqa: SIM905
# Add an entry for each new version. Never change an entry that has been published.
FINGERPRINTS = {
    2: "364859ab59c9005b",
    3: "f9a29e50aa1bd1f0",
    4: "dd3f948c865c1c97",
    5: "dd3f948c865c1c97",
    6: "63a815f74cea00c7",
}


def resolve(path: str) -> object:
    module, _, name = path.partition(":")
    return getattr(importlib.import_module(module), name)


def test_changed_stored_format_requires_a_new_version() -> None:
    owners = sorted(SCHEMA_OWNERS, key=lambda entry: SCHEMA_ORDER.index(entry.name))
    schemas = [entry.load_schema() for entry in owners]
    # The first tables of a new service change no format, because older releases ignore them.
    heads = [schema.head for schema in schemas if schema.head != "0001"]
    constants = [*heads, *(resolve(path) for path in VERSION_CONSTANTS)]
    # A release rejects a `config.json` with an unknown key, so a new setting changes no format.
    fields = [PREVIOUS_KEYS, *(resolve(path).__struct_encode_fields__ for path in STORED_RECORDS)]
    fingerprint = xxhash.xxh3_64_hexdigest(repr((constants, fields)).encode())
    assert (max(FINGERPRINTS), FINGERPRINTS[SHARED_FORMAT_MAX]) == (
        SHARED_FORMAT_MAX,
        fingerprint,
    ), (
        "A stored format has changed: raise SHARED_FORMAT_MAX and add its fingerprint "
        "(docs/operations/upgrade.md)."
    )


def test_keys_of_older_config_files_are_still_accepted() -> None:
    assert set(PREVIOUS_KEYS) <= set(Config.__struct_encode_fields__)


def test_an_unversioned_directory_is_marked_by_the_upgrade(tmp_path: Path) -> None:
    installation = create_primary(tmp_path / "cloud")
    path = installation.data / CONFIG
    settings = json.loads(path.read_text())
    assert settings.pop("data_format") == DATA_FORMAT
    path.write_text(json.dumps(settings))

    installation.config()
    assert json.loads(path.read_text()) == settings, "reading must not upgrade the directory"
    installation.upgrade_data_format()
    assert json.loads(path.read_text()) == settings | {"data_format": DATA_FORMAT}


def test_newer_directory_is_rejected_regardless_of_other_keys(tmp_path: Path) -> None:
    document = json.dumps({"data_format": DATA_FORMAT + 1, "future": True})
    (tmp_path / CONFIG).write_text(document)
    with pytest.raises(Refused, match=f"has data format {DATA_FORMAT + 1}"):
        Installation(tmp_path).upgrade_data_format()
    assert (tmp_path / CONFIG).read_text() == document


def test_an_opened_device_is_unreadable_for_unversioned_releases(tmp_path: Path) -> None:
    """Those releases decode `device.json` directly as a DeviceIdentity."""
    path = tmp_path / IDENTITY
    path.write_bytes(msgspec.json.encode(DEVICE))
    check_identity(tmp_path, DEVICE, tmp_path / "known")
    assert read_identity(tmp_path) == DEVICE
    with pytest.raises(msgspec.ValidationError, match="seed"):
        msgspec.json.decode(path.read_bytes(), type=DeviceIdentity)


def test_newer_device_is_rejected_and_unchanged(tmp_path: Path) -> None:
    path = tmp_path / IDENTITY
    check_identity(tmp_path, DEVICE, tmp_path / "known")
    fields = json.loads(without_sum(path.read_bytes(), IDENTITY))
    document = with_sum(json.dumps(fields | {"data_format": SHARED_FORMAT_MAX + 1}).encode())
    path.write_bytes(document)
    with pytest.raises(Refused, match="newer release"):
        check_identity(tmp_path, DEVICE, tmp_path / "known")
    assert path.read_bytes() == document


@pytest.mark.parametrize("version", [FIRST_SHARED_FORMAT - 1, SHARED_FORMAT_MAX + 1])
def test_peer_with_another_format_is_rejected(version: int) -> None:
    with pytest.raises(Corrupt, match=f"uses data format {version}"):
        frame.read_hello(b"RSTK" + bytes([version]) + bytes(frame.NONCE_BYTES))


def test_opening_a_device_records_the_promise(tmp_path: Path) -> None:
    check_identity(tmp_path, DEVICE, tmp_path / "known", SHARED_FORMAT_MAX + 1)
    with pytest.raises(Refused, match="newer release"):
        read_identity(tmp_path)


def test_list_of_services_matches_their_schemas() -> None:
    """`ringstack up` reads the revisions without importing a service."""
    for entry in SERVICES:
        schema = entry.load().schema
        assert entry.version_table == (schema.version_table if schema else "")
        if schema:
            scripts = revisions_of(schema).walk_revisions()
            assert known_revisions(entry) == sorted(script.revision for script in scripts)
