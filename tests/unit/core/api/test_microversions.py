"""Tests of microversion negotiation in the shared API framework."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.api.fault import Fault
from core.api.microversion import Microversions

VOLUME = Microversions("volume", (3, 0), (3, 71))


@pytest.mark.parametrize(
    ("header", "version"),
    [
        (None, (3, 0)),
        ("", (3, 0)),
        ("compute 2.1", (3, 0)),
        ("volume 3.27", (3, 27)),
        ("compute 2.1, volume 3.8", (3, 8)),
        ("volume latest", (3, 71)),
        ("Volume 3.71", (3, 71)),
    ],
)
def test_header_selects_the_version(header, version) -> None:
    """No header means the lowest version, and `latest` the highest.

    Entries for other services are ignored.
    """
    assert VOLUME.negotiate(header) == version


@pytest.mark.parametrize(
    ("header", "status"),
    [("volume 3", 400), ("volume three", 400), ("volume 3.72", 406), ("volume 2.0", 406)],
)
def test_invalid_or_unsupported_version_is_rejected(header, status) -> None:
    """A malformed version gets 400, and an unsupported one gets 406."""
    with pytest.raises(Fault) as refused:
        VOLUME.negotiate(header)
    assert refused.value.status == status


@given(st.text(max_size=40))
def test_any_header_yields_a_version_or_a_fault(header) -> None:
    status = 0
    version = VOLUME.lowest
    try:
        version = VOLUME.negotiate(header)
    except Fault as fault:
        status = fault.status
    assert status in {0, 400, 406}
    assert VOLUME.lowest <= version <= VOLUME.highest
