from __future__ import annotations

import numpy as np

from ring.seeded_random import SeededRandom, random_order


def test_stream_is_splitmix64() -> None:
    """Rings must be byte-identical on every machine and numpy version."""
    assert [f"{word:016x}" for word in SeededRandom(1, 2).words(3).tolist()] == [
        "e68e6fc01df08360",
        "47b76c954434f7e4",
        "01ef44fb588ba575",
    ]


def test_stream_continues_across_draws_and_depends_on_seed() -> None:
    stream = SeededRandom(7)
    parts = np.concatenate([stream.words(5), stream.words(4)])
    assert parts.tolist() == SeededRandom(7).words(9).tolist()
    assert parts.tolist() != SeededRandom(8).words(9).tolist()


def test_permutation_contains_every_number_once() -> None:
    """The cases include lengths 0 and 1."""
    for count in (0, 1, 2, 1000):
        assert sorted(SeededRandom(3).permutation(count).tolist()) == list(range(count))


def test_bounded_numbers_are_uniform() -> None:
    """Each of five numbers is drawn about a fifth of the time."""
    drawn = SeededRandom(9).below(np.full(10_000, 5, dtype=np.int64))
    assert np.bincount(drawn, minlength=5).min() > 1800
    assert drawn.max() == 4


def test_equal_keys_keep_their_order() -> None:
    """Ties go to the lower index."""
    assert random_order(np.zeros(5, dtype=np.uint64)).tolist() == [0, 1, 2, 3, 4]
