from __future__ import annotations

import json

import pytest

from core.errors import Conflict, Corrupt, NotFound, Refused
from ring.draft import Draft, decode_draft, encode_draft
from tests.model import rings

DRAFT = rings.draft(rings.devices(1, 3, 1), widths=(3, 2), overload=0.1)


def test_draft_round_trips_through_json() -> None:
    """The JSON must also be readable, with one field per line."""
    data = encode_draft(DRAFT)
    assert decode_draft(data, "builder.json") == DRAFT
    assert data.count(b"\n") > 20


def test_devices_are_sorted_by_id() -> None:
    """Equal drafts must encode to equal bytes."""
    assert Draft(DRAFT.settings, DRAFT.policies, DRAFT.devices[::-1]) == DRAFT


def test_devices_can_be_added_reweighted_and_removed() -> None:
    """Each edit returns a new draft and leaves the original unchanged."""
    joined = DRAFT.with_device(rings.device(9))
    assert [device.id for device in joined.devices] == [0, 1, 2, 9]
    assert joined.with_weight(9, 5).devices[-1].weight == 5.0
    assert joined.without_device(9) == DRAFT
    assert joined.widths == (2, 3)


def test_returned_lost_devices_are_not_duplicated() -> None:
    """The removal was staged and then discarded or reverted before the node returned."""
    node = DRAFT.devices[0].node
    lost = DRAFT.without_node(node, lost=True)
    assert lost.with_returned({node}) == DRAFT
    again = Draft(DRAFT.settings, DRAFT.policies, DRAFT.devices, lost.lost)
    assert again.with_returned({node}) == DRAFT


def test_invalid_edits_are_rejected() -> None:
    """IDs and names must be unique, and only existing devices can be changed."""
    with pytest.raises(Conflict):
        DRAFT.with_device(rings.device(1))
    with pytest.raises(NotFound):
        DRAFT.with_weight(9, 1)
    with pytest.raises(NotFound):
        DRAFT.without_device(9)
    with pytest.raises(Refused):
        DRAFT.with_weight(1, -1)


@pytest.mark.parametrize(
    "changes",
    [
        {"format": 1},
        {"format": "1"},
        {"seed": "xyz"},
        {"part_power": 99},
        {"devices": [{"id": 1}]},
        {"policies": []},
    ],
)
def test_invalid_draft_file_raises_corrupt(changes: dict[str, object]) -> None:
    """Missing keys and out-of-range values raise an error that names the file."""
    document = json.loads(encode_draft(DRAFT)) | changes
    with pytest.raises(Corrupt, match=r"builder\.json"):
        decode_draft(json.dumps(document).encode(), "builder.json")
