"""The result of one benchmark case: the operation, its speed and its CPU cost. Pure.

Rates count only successful responses; all others are counted in `errors` by reason. CPU time is
reported separately for the server's processes and the client. One MB is 10^6 bytes.
"""

from __future__ import annotations

from typing import Any, NamedTuple

KIB = 1024
MIB = 1024 * KIB

PUT, GET, HEAD, DELETE = "PUT", "GET", "HEAD", "DELETE"
LIST, LIST_CHANGED = "LIST", "LIST changed"
PUT_STREAM, GET_STREAM = "PUT stream", "GET stream"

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
    def streamed(self) -> bool:
        """Whether the case is a stream, which is measured in MB/s."""
        return self.operation in {PUT_STREAM, GET_STREAM}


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

    @property
    def rate(self) -> float:
        """Operations per second, or MB/s of a stream."""
        if not self.seconds:
            return 0.0
        amount = self.operations * self.case.size / 1e6 if self.case.streamed else self.operations
        return amount / self.seconds

    @property
    def cpu_ms(self) -> float:
        """The server's CPU milliseconds per operation."""
        return 1000 * self.cpu_seconds / self.operations if self.operations else 0.0

    @property
    def client_cpu_ms(self) -> float:
        """The load generator's CPU milliseconds per operation."""
        return 1000 * self.client_cpu_seconds / self.operations if self.operations else 0.0

    def to_json(self) -> dict[str, Any]:
        """Return the figure as plain data."""
        return {
            "target": self.target,
            **self.case._asdict(),
            "operations": self.operations,
            "seconds": round(self.seconds, 3),
            "mb_per_second" if self.case.streamed else "operations_per_second": round(self.rate, 2),
            "p50_ms": round(self.p50_ms, 3),
            "p99_ms": round(self.p99_ms, 3),
            "server_cpu_ms_per_operation": round(self.cpu_ms, 4),
            "client_cpu_ms_per_operation": round(self.client_cpu_ms, 4),
            "errors": self.errors,
        }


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
