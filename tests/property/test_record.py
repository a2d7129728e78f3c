"""Log records round-trip, and any corruption is detected."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.checksum import OLD_BLOCKS_BYTES, SUM_BYTES, block_sums, blocks_around, sums_match
from core.errors import Corrupt
from core.limits import SUM_BLOCK_BYTES
from objectd import wire
from objectd.log import record as records
from objectd.log.record import BlobHead, RegisterHead

kinds = st.sampled_from(sorted(records.KINDS))
keys = st.binary(max_size=60)
heads = st.binary(max_size=120)
clocks = st.integers(0, 2**64 - 1)


@given(kinds, keys, heads, st.integers(0, 2**32 - 1), clocks)
def test_record_prefix_round_trips(
    kind: int, key: bytes, head: bytes, size: int, at_us: int
) -> None:
    """The prefix consists of the fixed header, the key and the head."""
    data = records.encode_prefix(kind, key, head, size, at_us)
    header = records.decode_header(data)
    assert header[:5] == (kind, len(key), len(head), size, at_us)
    assert header.total == len(data) + size
    assert records.check_prefix(data + b"whatever follows", header) == (key, head)


@given(kinds, keys, heads, st.data())
def test_any_flipped_prefix_bit_is_detected(
    kind: int, key: bytes, head: bytes, data: st.DataObject
) -> None:
    """One checksum covers the header, key and head."""
    prefix = bytearray(records.encode_prefix(kind, key, head, 1000, 7))
    bit = data.draw(st.integers(0, len(prefix) * 8 - 1))
    prefix[bit // 8] ^= 1 << bit % 8
    with pytest.raises(Corrupt):
        records.check_prefix(bytes(prefix), records.decode_header(bytes(prefix)))


@given(kinds, keys, heads, st.data())
def test_any_truncated_prefix_is_detected(
    kind: int, key: bytes, head: bytes, data: st.DataObject
) -> None:
    prefix = records.encode_prefix(kind, key, head, 0, 7)
    cut = data.draw(st.integers(0, len(prefix) - 1))
    with pytest.raises(Corrupt):
        records.check_prefix(prefix[:cut], records.decode_header(prefix[:cut]))


@given(st.binary(max_size=300))
def test_garbage_raises_only_corrupt(data: bytes) -> None:
    with pytest.raises(Corrupt):
        records.check_prefix(data, records.decode_header(data))


@given(st.binary(min_size=1, max_size=300), st.data())
def test_register_body_is_verified_by_head_digest(body: bytes, data: st.DataObject) -> None:
    """The digest detects any flipped bit and any missing byte."""
    head = records.encode_head(RegisterHead(bytes(16), 1, 2, 3, wire.digest_of(body), 0, len(body)))
    header = records.decode_header(
        records.encode_prefix(records.REGISTER, b"k", head, len(body), 0)
    )
    assert records.body_matches(header, head, body)
    assert not records.body_matches(header, head, body[:-1])
    corrupted = bytearray(body)
    bit = data.draw(st.integers(0, len(body) * 8 - 1))
    corrupted[bit // 8] ^= 1 << bit % 8
    assert not records.body_matches(header, head, bytes(corrupted))


@given(st.integers(0, 3 * SUM_BLOCK_BYTES), st.data())
def test_blob_body_is_checksummed_per_block(size: int, data: st.DataObject) -> None:
    """A flipped bit fails only its own block's checksum. The last block may be short."""
    body = bytearray(size)
    sums = block_sums(body)
    assert len(sums) == -(-size // SUM_BLOCK_BYTES) * SUM_BYTES
    head = records.encode_head(BlobHead(bytes(16), size, sums))
    header = records.decode_header(records.encode_prefix(records.BLOB, b"k", head, size, 0))
    assert records.body_matches(header, head, bytes(body))
    if not size:
        return
    at = data.draw(st.integers(0, size - 1))
    body[at] ^= 1 << data.draw(st.integers(0, 7))
    assert not sums_match(body, sums)
    block = at // SUM_BLOCK_BYTES
    for number in range(len(sums) // SUM_BYTES):
        part = body[number * SUM_BLOCK_BYTES : (number + 1) * SUM_BLOCK_BYTES]
        block_sum = sums[number * SUM_BYTES : (number + 1) * SUM_BYTES]
        assert sums_match(part, block_sum) == (number != block)


@given(st.sampled_from([SUM_BLOCK_BYTES, *OLD_BLOCKS_BYTES]), st.integers(1, 200_000), st.data())
def test_byte_range_is_verified_from_enclosing_blocks(
    block_bytes: int, size: int, data: st.DataObject
) -> None:
    """This also holds for blobs written with the block sizes of older versions."""
    body = bytes(range(251)) * (size // 251 + 1)
    body = body[:size]
    sums = block_sums(body, block_bytes=block_bytes)
    start = data.draw(st.integers(0, size - 1))
    end = data.draw(st.integers(start + 1, size))
    blocks = blocks_around(size, sums, start, end)
    assert blocks.start <= start < end <= blocks.end <= size
    assert blocks.start > start - block_bytes
    assert blocks.end < end + block_bytes
    part = bytearray(body[blocks.start : blocks.end])
    assert sums_match(part, blocks.sums)
    part[start - blocks.start] ^= 1
    assert not sums_match(part, blocks.sums)
