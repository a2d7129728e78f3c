"""Check that a blob has all the pieces that its storage policy requires. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ring.policy import Policy
from ringstack.fsck.findings import Finding
from store.layout import layout_of

Place = tuple[int, int]  # Device ID and piece number of a stored replica or fragment.


class MissingPieces(NamedTuple):
    """The missing copies or fragments of a blob.

    `lost` is True if the blob cannot be reconstructed.
    """

    lost: bool
    text: str

    def finding(self, name: str, blob: bytes) -> Finding:
        """Convert to a finding for the report."""
        kind = "lost" if self.lost else "incomplete"
        return Finding(kind, f"blob {blob.hex()} of {name}: {self.text}")


def missing_pieces(
    policy: Policy, blob_size: int, locations: Sequence[Place], primary_of: Callable[[int], str]
) -> MissingPieces | None:
    """Describe the replicas or fragments that a blob lacks, or return None if it is complete.

    `primary_of` returns the name of the device that should store a fragment number.
    """
    layout = layout_of(policy, blob_size)
    if layout.coded:
        present = {number for _, number in locations}
        missing = [number for number in layout.pieces if number not in present]
        if not missing:
            return None
        where = ", ".join(f"{number} (of {primary_of(number)})" for number in missing)
        good = len(layout.pieces) - len(missing)
        return MissingPieces(
            good < layout.enough, f"{good} of {len(layout.pieces)} fragments, without {where}"
        )
    copies = len({device for device, number in locations if number == layout.pieces[0]})
    if copies >= len(layout.pieces):
        return None
    return MissingPieces(copies < layout.enough, f"{copies} of {len(layout.pieces)} copies")
