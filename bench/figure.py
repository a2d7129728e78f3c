"""The result of one benchmark case: the operation, its speed and its CPU cost. Pure.

Rates count only successful responses; all others are counted in `errors` by reason. CPU time is
reported separately for the server's processes and the client. One MB is 10^6 bytes.
"""

from __future__ import annotations

import statistics
from typing import Any, NamedTuple

KIB = 1024
MIB = 1024 * KIB

PUT, GET, HEAD, DELETE = "PUT", "GET", "HEAD", "DELETE"
LIST, LIST_CHANGED = "LIST", "LIST changed"
PUT_STREAM, GET_STREAM = "PUT stream", "GET stream"
GET_STREAM_AGAIN = "GET stream again"
GET_UNIFORM, GET_ZIPF = "GET uniform", "GET Zipf"
HEAD_UNIFORM, HEAD_ZIPF = "HEAD uniform", "HEAD Zipf"
MIXED = "Mixed"
LARGE_BUCKET_OPERATIONS = (GET_UNIFORM, GET_ZIPF, HEAD_UNIFORM, HEAD_ZIPF, MIXED)

RINGSTACK = "ringstack"  # The start of the names of Ringstack's targets.
LISTED_NAMES = 10_000
STREAM_BYTES = 256 * MIB


class Case(NamedTuple):
    """An operation, its size (object bytes or listed names) and its concurrency."""

    operation: str
    size: int
    connections: int

    @property
    def title(self) -> str:
        """The case's label in a table."""
        if self.operation in {LIST, LIST_CHANGED}:
            return f"{self.operation} {self.size:,} names"
        return f"{self.operation} {size_text(self.size)}"

    @property
    def in_megabytes(self) -> bool:
        """Whether the case transfers large bodies, and is therefore measured in MB/s."""
        transfers = {PUT, GET, PUT_STREAM, GET_STREAM, GET_STREAM_AGAIN}
        return self.operation in transfers and self.size >= MIB

    @property
    def streamed(self) -> bool:
        """Whether the case transfers one large object per round."""
        return self.operation in {PUT_STREAM, GET_STREAM, GET_STREAM_AGAIN}

    @property
    def unit(self) -> str:
        """The unit of the case's rate."""
        return "MB/s" if self.in_megabytes else "/s"

    def rate(self, operations: int, seconds: float) -> float:
        """Return the rate in the case's `unit`, or 0 if no time has elapsed."""
        amount = operations * self.size / 1e6 if self.in_megabytes else operations
        return amount / seconds if seconds else 0.0


class Figure(NamedTuple):
    """The result of a case on one target, over all its rounds."""

    target: str
    case: Case
    operations: int
    seconds: float
    p50_ms: float
    p99_ms: float
    cpu_seconds: float
    client_cpu_seconds: float
    errors: dict[str, int]
    round_rates: tuple[float, ...] = ()
    link_bytes: int | None = None  # The traffic between nodes, if the target is a cluster.

    @property
    def rates(self) -> tuple[float, ...]:
        """The rate of each round, in the case's unit. Without rounds, the overall rate."""
        return self.round_rates or (self.case.rate(self.operations, self.seconds),)

    @property
    def rate(self) -> float:
        """The median rate of the rounds, in the case's unit."""
        return statistics.median(self.rates)

    @property
    def cpu_ms(self) -> float:
        """The server's CPU milliseconds per operation."""
        return 1000 * self.cpu_seconds / self.operations if self.operations else 0.0

    @property
    def client_cpu_ms(self) -> float:
        """The load generator's CPU milliseconds per operation."""
        return 1000 * self.client_cpu_seconds / self.operations if self.operations else 0.0

    @property
    def link_bytes_per_operation(self) -> int | None:
        """The bytes between nodes per operation, or None if they were not measured."""
        if self.link_bytes is None or not self.operations:
            return None
        return self.link_bytes // self.operations

    def to_json(self) -> dict[str, Any]:
        """Return the figure as plain data."""
        rate_name = "mb_per_second" if self.case.in_megabytes else "operations_per_second"
        return {
            "target": self.target,
            **self.case._asdict(),
            "operations": self.operations,
            "seconds": round(self.seconds, 3),
            rate_name: round(self.rate, 2),
            "round_rates": [round(rate, 2) for rate in self.rates],
            "p50_ms": round(self.p50_ms, 3),
            "p99_ms": round(self.p99_ms, 3),
            "server_cpu_ms_per_operation": round(self.cpu_ms, 4),
            "client_cpu_ms_per_operation": round(self.client_cpu_ms, 4),
            "link_bytes_per_operation": self.link_bytes_per_operation,
            "errors": self.errors,
        }


class Fill(NamedTuple):
    """The filling of a bucket. `retries` counts the failed PUTs by reason.

    `background_cores` is the store's CPU usage without requests, directly before the first read.
    """

    target: str
    objects: int
    seconds: float
    retries: dict[str, int]
    background_cores: float

    @property
    def text(self) -> str:
        """The description for reports."""
        return (
            f"{self.target} stored {self.objects:,} objects in {self.seconds:.0f} s "
            f"(retries: {self.retries or 'none'}), and then used {self.background_cores:.2f} "
            "cores without requests."
        )


class StoreSetup(NamedTuple):
    """A store's version, its redundancy, and the data that it syncs before it acknowledges."""

    version: str
    layout: str
    syncs: str


class Ceilings(NamedTuple):
    """The machine's upper bounds. A block is 4 KiB, and one MB is 10^6 bytes."""

    synced_blocks_per_second: float
    write_mb_per_second: float
    read_mb_per_second: float
    md5_mb_per_second: float
    sha256_mb_per_second: float
    xxh3_mb_per_second: float
    bare_answers_per_second: float


def size_text(size: int) -> str:
    """Format a byte count in the largest unit that divides it exactly."""
    if size >= MIB and size % MIB == 0:
        return f"{size // MIB} MiB"
    return f"{size // KIB} KiB" if size >= KIB and size % KIB == 0 else f"{size} B"


def number_text(value: float) -> str:
    """Format a number with about three significant digits."""
    if value >= 1000:
        return f"{value:,.0f}"
    if value >= 100:
        return f"{value:.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"
