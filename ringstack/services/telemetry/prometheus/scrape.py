"""Wire format of the process metrics that a node sends to the API. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator

import msgspec

SERIES_MAX = 20_000  # Per node.


class ScrapedSample(msgspec.Struct, array_like=True, frozen=True):
    """One sample value with its labels."""

    labels: dict[str, str]
    value: float


class Scrape(msgspec.Struct, array_like=True, frozen=True):
    """All samples of one scrape, with its time in milliseconds since 1970 UTC."""

    time_ms: int
    series: list[ScrapedSample]


def parse_exposition(text: str) -> Iterator[ScrapedSample]:
    """Yield the finite samples of a Prometheus text exposition.

    Raises:
        ValueError: The text is not a valid exposition.
    """
    # Only nodes need this import.
    from prometheus_client.parser import text_string_to_metric_families

    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if math.isfinite(sample.value):
                sample_labels = {"__name__": sample.name, **sample.labels}
                yield ScrapedSample(sample_labels, float(sample.value))
