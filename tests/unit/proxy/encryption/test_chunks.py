"""Tests for chunked encryption: range reads and detection of tampering."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.auth.key_wrap import SALT_BYTES
from core.errors import Corrupt
from proxy.encryption.chunks import (
    CHUNK_BYTES,
    TAG_BYTES,
    ChunkEncryptor,
    ChunkSequence,
    Layout,
    ciphertext_size,
    layout_of,
    plan_read,
)

KEY = b"k" * 32
SIZES = st.one_of(
    st.integers(0, 300),
    st.sampled_from([CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES]),
    st.integers(0, 3 * CHUNK_BYTES),
)


def make_plaintext(size: int, number: int = 0) -> bytes:
    return bytes((at * 31 + at // 251 + number * 7) % 256 for at in range(size))


def encrypt(data: bytes, salt: bytes, step: int = 100_000) -> bytes:
    encryptor = ChunkEncryptor(KEY, salt)
    pieces = [encryptor.feed(data[at : at + step]) for at in range(0, len(data), step)]
    return b"".join([*pieces, encryptor.finish()])


def salt_of(number: int) -> bytes:
    return number.to_bytes(SALT_BYTES, "big")


def encrypt_object(sizes: list[int]) -> tuple[bytes, bytes, Layout]:
    """Return the plaintext, ciphertext and layout of an object with these body sizes."""
    plaintexts = [make_plaintext(size, number) for number, size in enumerate(sizes)]
    stored = b"".join(
        encrypt(plaintext, salt_of(number)) for number, plaintext in enumerate(plaintexts)
    )
    layout = layout_of([ChunkSequence(salt_of(number), size) for number, size in enumerate(sizes)])
    return b"".join(plaintexts), stored, layout


def decrypt_range(stored: bytes, layout: Layout, start: int, length: int) -> bytes:
    """Decrypt a range, fetching only the bytes that the plan specifies."""
    read_plan = plan_read(layout, KEY, start, length)
    fetched, at, result = stored[read_plan.start : read_plan.start + read_plan.length], 0, []
    for piece in read_plan.pieces:
        result.append(piece.decrypt(fetched[at : at + piece.length]))
        at += piece.length
    assert at == len(fetched) == read_plan.length
    return b"".join(result)


@given(st.lists(SIZES, min_size=1, max_size=4), st.data())
def test_any_range_of_any_parts_can_be_read(sizes: list[int], data: st.DataObject) -> None:
    plaintext, stored, layout = encrypt_object(sizes)
    assert (layout.size, layout.stored_size) == (len(plaintext), len(stored))
    start = data.draw(st.integers(0, len(plaintext)))
    length = data.draw(st.integers(0, len(plaintext) - start))
    assert decrypt_range(stored, layout, start, length) == plaintext[start : start + length]


@given(st.integers(0, 10**13))
def test_small_range_reads_at_most_two_chunks(start: int) -> None:
    """This holds even deep inside an object of many terabytes."""
    layout = Layout(b"s" * SALT_BYTES, ((2 * 10**13, 1),))
    assert plan_read(layout, KEY, start, 100).length <= 2 * (CHUNK_BYTES + TAG_BYTES)


def test_layout_of_many_equal_parts_is_compact() -> None:
    """Sizes are run-length encoded."""
    layout = layout_of([ChunkSequence(salt_of(number), 8 << 20) for number in range(10_000)])
    assert layout.runs == ((8 << 20, 10_000),)
    assert layout.size == 10_000 * (8 << 20)


@pytest.mark.parametrize("at", [0, CHUNK_BYTES, CHUNK_BYTES + TAG_BYTES, -1])
def test_flipped_bit_is_rejected(at: int) -> None:
    """The bit may be in the ciphertext or tag of any chunk."""
    _, stored, layout = encrypt_object([2 * CHUNK_BYTES + 5])
    damaged = bytearray(stored)
    damaged[at] ^= 1
    with pytest.raises(Corrupt):
        decrypt_range(bytes(damaged), layout, 0, layout.size)


def test_swapped_chunks_are_rejected() -> None:
    """Each chunk is intact, but at the wrong position."""
    _, stored, layout = encrypt_object([2 * CHUNK_BYTES])
    half = ciphertext_size(CHUNK_BYTES)
    with pytest.raises(Corrupt):
        decrypt_range(stored[half:] + stored[:half], layout, 0, 10)


def test_swapped_bodies_are_rejected() -> None:
    """The two parts have the same size."""
    _, stored, layout = encrypt_object([1000, 1000])
    half = ciphertext_size(1000)
    with pytest.raises(Corrupt):
        decrypt_range(stored[half:] + stored[:half], layout, 0, 10)


def test_same_plaintext_gives_different_ciphertext() -> None:
    """This holds across bodies, and across the chunks of one body."""
    plaintext = b"x" * 2 * CHUNK_BYTES
    first, other = (encrypt(plaintext, salt_of(number)) for number in (1, 2))
    half = len(first) // 2
    assert len({first[:64], first[half : half + 64], other[:64], other[half : half + 64]}) == 4


def test_ciphertext_is_independent_of_feed_size() -> None:
    plaintext = make_plaintext(3 * CHUNK_BYTES + 17)
    assert len({encrypt(plaintext, salt_of(1), step) for step in (7001, 65_536, 200_000)}) == 1
