"""Index keys and values: round trips, ordering and key length limits."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from objectd.index import rows
from objectd.index.rows import BlobRow, PartitionDigest, RegisterRow, StatsRow
from objectd.log.record import LogPosition
from objectd.wire import NAME_BYTES_MAX

bytes16 = st.binary(min_size=16, max_size=16)
u16 = st.integers(0, 2**16 - 1)
u32 = st.integers(0, 2**32 - 1)
u64 = st.integers(0, 2**64 - 1)
positions = st.builds(LogPosition, u32, u64, u32)
texts = st.text(st.characters(blacklist_categories=("Cs",)), min_size=1, max_size=400)
names = st.one_of(
    texts.map(str.encode),
    st.tuples(st.just("x" * 430), texts).map(lambda pair: (pair[0] + pair[1]).encode()),
).filter(lambda name: len(name) <= NAME_BYTES_MAX)


@st.composite
def register_rows(draw: st.DrawFn) -> RegisterRow:
    summary, meta = draw(st.binary(max_size=80)), draw(st.binary(max_size=80))
    in_row = draw(st.booleans())
    return RegisterRow(
        draw(bytes16),
        draw(st.integers(0, 255)),
        draw(u64),
        draw(u64),
        draw(bytes16),
        draw(positions),
        len(summary),
        len(meta) if in_row else draw(u32),
        draw(u32),
        draw(st.one_of(st.just(b""), names)),
        summary,
        meta if in_row else b"",
    )


@given(register_rows())
def test_register_row_round_trips(row: RegisterRow) -> None:
    """Each peek function also returns the same value as a full unpack."""
    value = rows.pack_register(row)
    assert rows.unpack_register(value) == row
    assert rows.peek_ballot(value) == row.ballot
    assert rows.peek_flags(value) == row.flags
    assert rows.peek_name(value) == row.name
    assert rows.peek_summary(value) == row.summary
    assert rows.peek_body_bytes(value) == row.total_body_bytes


blobs = st.builds(
    BlobRow, positions, u32, u32, u64, policy=u16, total=u32, bad=st.booleans(), stamp=u32
)
statistics = st.builds(StatsRow, u64, u64, bytes16, bytes16, u64, u64, bytes16, u64)
tallies = st.builds(PartitionDigest, u64, u64, bytes16)


@given(blobs, statistics, tallies)
def test_blob_stats_and_tally_rows_round_trip(
    blob: BlobRow, stats: StatsRow, tally: PartitionDigest
) -> None:
    assert rows.unpack_tally(rows.pack_tally(tally)) == tally
    assert rows.unpack_blob(rows.pack_blob(blob)) == blob
    assert rows.unpack_stats(rows.pack_stats(stats)) == stats


@given(names, names, bytes16, u64)
def test_every_name_has_unique_key_within_lmdb_limit(
    one: bytes, other: bytes, range_id: bytes, at_s: int
) -> None:
    """LMDB keys are limited to 511 bytes, but names with a long shared prefix differ."""
    for name in (one, other):
        assert len(rows.register_key(range_id, name)) <= 511
        assert len(rows.expiry_key(at_s, range_id, name)) <= 511
    same = rows.register_key(range_id, one) == rows.register_key(range_id, other)
    assert same == (one == other)


@given(names, names)
def test_keys_sort_like_names_up_to_truncation(one: bytes, other: bytes) -> None:
    """Names that differ only after the truncation point are sorted by full name later."""
    cut = rows.NAME_TRUNCATE_BYTES
    if one[:cut] != other[:cut]:
        assert (rows.name_key(one) < rows.name_key(other)) == (one < other)


@given(st.lists(bytes16, max_size=6), st.randoms())
def test_digest_fold_is_commutative_and_self_inverse(digests: list[bytes], chance: object) -> None:
    """A range's digest depends only on the set of its members."""
    shuffled = list(digests)
    chance.shuffle(shuffled)  # type: ignore[attr-defined]
    folded = rows.xor_digests(bytes(16), *digests)
    assert folded == rows.xor_digests(bytes(16), *shuffled)
    assert rows.xor_digests(folded, *digests) == bytes(16)
