"""Fuzz tests of the Block Storage API's parsers and routes, which never give 500."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from blockd.api.backups import decode_record
from blockd.backup import manifest
from blockd.backup.manifest import CHUNK_BYTES, Chunk, Manifest
from blockd.operations.create_volume import VolumeSize
from blockd.schemas import Metadata, Specs
from core.api.fault import Fault
from core.api.validation import validate
from core.errors import Corrupt
from core.timestamps import parse_query_time
from imaged import locations
from tests.support.services.block_harness import BlockStorageHarness

JSON = st.recursive(
    st.one_of(
        st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text(max_size=20)
    ),
    lambda inner: st.one_of(
        st.lists(inner, max_size=3), st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=8,
)
FIELD = st.sampled_from(
    [
        "name",
        "description",
        "size",
        "metadata",
        "volume_type",
        "snapshot_id",
        "source_volid",
        "imageRef",
        "volume_id",
        "force",
        "container",
        "incremental",
        "host",
        "ref",
        "new_size",
        "status",
        "group_type",
        "volume_types",
        "add_volumes",
        "connector",
        "volume_uuid",
        "mode",
        "auth_key",
        "quota_set",
        "volumes",
        "gigabytes",
        "bootable",
        "readonly",
        "new_type",
    ]
)
BODY_FIELDS = st.dictionaries(FIELD, JSON, max_size=4)


@given(JSON)
def test_validators_pass_or_raise_400(value):
    for value_type in (Metadata, Specs, VolumeSize):
        status = 0
        try:
            validate(value, value_type, "x")
        except Fault as fault:
            status = fault.status
        assert status in {0, 400}


@given(st.one_of(st.text(max_size=200), st.binary(max_size=80).map(lambda b: b.hex())))
def test_records_times_and_locations_parse_or_reject(text):
    try:
        decode_record(text)
    except Fault as fault:
        status = fault.status
    else:
        status = 400
    assert status == 400
    time_us = parse_query_time(text)
    assert time_us is None or isinstance(time_us, int)
    location = locations.parse_location(text)
    assert location is None or (location.volume_id and location.snapshot_id)


CHUNKS = st.dictionaries(
    st.integers(0, 9),
    st.builds(
        Chunk, st.text(min_size=1, max_size=9), st.text(max_size=64), st.integers(1, CHUNK_BYTES)
    ),
    max_size=5,
)


@given(CHUNKS)
def test_manifest_round_trips_with_digest(chunks):
    original = Manifest("b", "v", 10 * CHUNK_BYTES, chunks)
    data = manifest.encode(original)
    assert manifest.decode(data, manifest.digest_of(data)) == original


@given(st.binary(max_size=300), st.integers(0, 10_000), st.integers(0, 7))
def test_corrupt_manifest_is_rejected(noise, place, bit):
    """The inputs are random bytes and a valid manifest with one flipped bit."""
    original = Manifest("b", "v", CHUNK_BYTES, {0: Chunk("n", "d", 5)})
    data = bytearray(manifest.encode(original))
    digest = manifest.digest_of(bytes(data))
    data[place % len(data)] ^= 1 << bit
    with pytest.raises(Corrupt):
        manifest.decode(bytes(data), digest)
    try:
        manifest.decode(noise, None)
    except Corrupt:
        pass
    else:
        pytest.fail("noise is no manifest")


@pytest.fixture(scope="module")
def harness() -> Iterator[BlockStorageHarness]:
    with tempfile.TemporaryDirectory() as directory:
        harness = BlockStorageHarness(Path(directory))
        harness.settles = False
        yield harness
        harness.close()


@settings(max_examples=150, deadline=None)
@given(data=st.data())
def test_no_request_causes_internal_error(harness, data):
    """Every route returns a status below 500, or 501, for arbitrary input."""
    routes = [route for route in harness.app.table.routes if "{project_id}" not in route.path]
    route = data.draw(st.sampled_from(routes))
    path = route.path.removeprefix("/v3")
    while "{" in path:
        head, _, rest = path.partition("{")
        name = data.draw(st.sampled_from(["x", "%00", "%ff", "a" * 300, "default", "%F0%9F%90%8C"]))
        path = head + name + rest.partition("}")[2]
    key = path.rpartition("/")[2]
    body = {
        data.draw(st.sampled_from([ROOT_KEYS.get(key, "volume"), *ROOT_KEYS.values()])): data.draw(
            BODY_FIELDS
        )
    }
    query = data.draw(
        st.sampled_from(["", "?limit=x", "?marker=%00", "?sort=id:asc&limit=1", "?name~=%25"])
    )
    payload = None if route.method in {"GET", "DELETE"} else body
    reply = harness.call(route.method, (path or "/") + query, payload, who="admin")
    assert reply.status < 500 or reply.status == 501, (route, reply)


ROOT_KEYS = {
    "volumes": "volume",
    "snapshots": "snapshot",
    "backups": "backup",
    "types": "volume_type",
    "groups": "group",
    "attachments": "attachment",
    "action": "os-extend",
    "accept": "accept",
    "restore": "restore",
    "metadata": "metadata",
    "qos-specs": "qos_specs",
    "extra_specs": "extra_specs",
}
