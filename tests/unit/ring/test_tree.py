from __future__ import annotations

from ring.tree import build_tree
from tests.model import rings

DEVICES = (
    rings.device(0, zone=2, node=1),
    rings.device(1, zone=1, node=1),
    rings.device(2, zone=2, node=1),
    rings.device(3, region=2, zone=1, node=1),
)


def test_domains_are_numbered_by_name_on_each_level() -> None:
    """The same zone or node name under another parent is a different domain."""
    tree = build_tree(DEVICES)
    assert tree.member == ((0, 0, 0, 1), (1, 0, 1, 2), (1, 0, 1, 2), (1, 0, 2, 3))
    assert tree.parent == ((0, 0), (0, 0, 1), (0, 1, 2), (0, 1, 1, 2))


def test_device_values_sum_per_domain() -> None:
    """`gather` sums into any level, and `children` inverts `parent`."""
    tree = build_tree(DEVICES)
    assert tree.gather(0, [1, 10, 100, 1000]) == [111, 1000]
    assert tree.gather(1, [1, 10, 100, 1000]) == [10, 101, 1000]
    assert tree.children(3) == [[0], [1, 2], [3]]
    assert (tree.device_count, tree.domain_count(1)) == (4, 3)
