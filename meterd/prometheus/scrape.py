"""What the processes of a node tell of themselves at one moment, as it travels from the node to the API. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

import msgspec

SERIES_MAX = 20_000  # of a node


class Measured(msgspec.Struct, array_like=True, frozen=True):
    """A value with its labels."""

    labels: dict[str, str]
    value: float


class Scrape(msgspec.Struct, array_like=True, frozen=True):
    """All values of one moment, in milliseconds since 1970 UTC."""

    time_ms: int
    series: list[Measured]


def measured(text: str, labels: Mapping[str, str]) -> Iterator[Measured]:
    """The samples of an exposition, with more labels. Raises ValueError for what is none."""
    from prometheus_client.parser import text_string_to_metric_families  # only nodes need it

    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if math.isfinite(sample.value):
                named = {"__name__": sample.name, **sample.labels, **labels}
                yield Measured(named, float(sample.value))
