"""Check that a blob has all the pieces that its storage policy requires. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from cli.fsck.findings import Finding
from ring.policy import Policy
from store.layout import layout_of
from store.record import Extent


class BlobPieces(msgspec.Struct, gc=False):
    """The stored replicas or erasure-coded fragments (pieces) that were found for one blob.

    Attributes:
        places: Pairs of device ID and piece number.
        stamp: The latest garbage collection pass in which any piece was written or touched.
        named: True if a record references the blob.
    """

    places: list[tuple[int, int]]
    stamp: int = 0
    named: bool = False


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
    extent: Extent, pieces: BlobPieces | None, policy: Policy, primaries: Mapping[int, str]
) -> MissingPieces | None:
    """Describe the replicas or fragments that an extent's blob lacks, or return None if complete.

    `pieces` holds those that were found. `primaries` maps each fragment number to the name of the
    device that should store it.
    """
    layout = layout_of(policy, extent.blob_size)
    locations = [] if pieces is None else pieces.places
    if layout.coded:
        present = {number for _, number in locations}
        missing = [number for number in layout.pieces if number not in present]
        if not missing:
            return None
        where = ", ".join(f"{number} (of {primaries[number]})" for number in missing)
        good = len(layout.pieces) - len(missing)
        return MissingPieces(
            good < layout.enough, f"{good} of {len(layout.pieces)} fragments, without {where}"
        )
    copies = len({device for device, number in locations if number == layout.pieces[0]})
    if copies >= len(layout.pieces):
        return None
    return MissingPieces(copies < layout.enough, f"{copies} of {len(layout.pieces)} copies")
