"""The ordered changes that one destination has yet to receive from one container. Pure.

A backlog is one register. It holds the newest changes itself, and refers to immutable pages of the
older ones. Each change has a position, so an acknowledgement is valid however late it arrives.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterator, Sequence

import msgspec
from msgspec.structs import replace

PAGE_CHANGES = 100
PAGES_MAX = 5000  # Beyond half a million changes, the oldest ones are dropped.
ACCOUNT_CHANGES_MAX = 1_000_000
ACCOUNT_FAILING_MAX = 1000  # Backlogs whose last delivery has failed.
RETENTION_US = 14 * 86_400 * 1_000_000  # The longest retention of a message in Amazon SQS.
LEASE_US = 6_000_000
RETRY_MIN_US, RETRY_MAX_US = 1_000_000, 60_000_000
ERROR_CHARS_MAX = 300
FAILURES_MAX = RETENTION_US // (RETRY_MAX_US + LEASE_US)
# Replication must miss no change. Before one is dropped, a scan of its container is requested in a
# backlog of the consumer SCAN.
REPLICATION, SCAN = "replication", "replication-scan"
SCAN_REQUEST_US = 600_000_000  # The requests of one such period are equal, so only one is stored.


class Address(msgspec.Struct, array_like=True, frozen=True):
    """The identity of a backlog. Only `consumer` interprets `destination`."""

    account: str
    container: str
    consumer: str
    destination: str

    @property
    def name(self) -> bytes:
        """The name of the backlog's register."""
        return hashlib.sha256(msgspec.msgpack.encode(self)).hexdigest().encode()


class Change(msgspec.Struct, array_like=True, frozen=True):
    """A change of the object `key`. See `store.pending_changes.PendingChange` for the fields."""

    key: str
    sequence: int
    time_us: int
    payload: bytes


class Page(msgspec.Struct, array_like=True, frozen=True):
    """A reference to a page, of which the last `count` changes are undelivered."""

    id: int
    count: int
    oldest_us: int


class Backlog(msgspec.Struct, array_like=True, frozen=True):
    """The value of a backlog's register. An empty backlog has no register.

    Attributes:
        id: A random number, which distinguishes this backlog from earlier ones of its address.
        position: The number of changes that have left the backlog.
        holder: The process that delivers until `until_us`. With 0, no process does until then.
        error: The reason why the last delivery failed, or "" if it succeeded.
        failures: The number of failed deliveries since the last successful one.
    """

    address: Address
    id: int
    position: int = 0
    pages: tuple[Page, ...] = ()
    tail: tuple[Change, ...] = ()
    holder: int = 0
    until_us: int = 0
    error: str = ""
    failures: int = 0

    @property
    def tail_position(self) -> int:
        """The position of the first change in `tail`."""
        return self.position + sum(page.count for page in self.pages)

    @property
    def status(self) -> BacklogStatus:
        """The summary of a backlog that is not empty."""
        count = self.tail_position - self.position + len(self.tail)
        oldest_us = self.pages[0].oldest_us if self.pages else self.tail[0].time_us
        return BacklogStatus(
            self.address,
            self.id,
            self.position,
            count,
            oldest_us,
            self.holder,
            self.until_us,
            self.error,
        )


class BacklogStatus(msgspec.Struct, array_like=True, frozen=True):
    """The listing summary of a backlog: its length and the time of its oldest change."""

    address: Address
    id: int
    position: int
    count: int
    oldest_us: int
    holder: int
    until_us: int
    error: str


def appended(backlog: Backlog, changes: Sequence[Change]) -> Backlog:
    """Return the backlog with the changes that its tail does not already hold."""
    in_tail = set(backlog.tail)
    return replace(backlog, tail=(*backlog.tail, *(new for new in changes if new not in in_tail)))


def acknowledged(backlog: Backlog, backlog_id: int, position: int) -> Backlog:
    """Return the backlog without the changes before `position` of the backlog `backlog_id`."""
    count = position - backlog.position
    if backlog.id != backlog_id or count <= 0:
        return backlog
    pages = []
    for page in backlog.pages:
        removed = min(count, page.count)
        count -= removed
        if removed < page.count:
            pages.append(replace(page, count=page.count - removed))
    return replace(backlog, position=position, pages=tuple(pages), tail=backlog.tail[count:])


def sealed(backlog: Backlog, source: Backlog, pages: Sequence[Page]) -> Backlog:
    """Return the backlog with `pages` in place of the changes that they copy from `source`.

    If the start of the tail has changed since `source` was read, the backlog is unchanged. Beyond
    PAGES_MAX, the oldest pages are dropped.
    """
    if (backlog.id, backlog.tail_position) != (source.id, source.tail_position):
        return backlog
    tail = backlog.tail[sum(page.count for page in pages) :]
    backlog = replace(backlog, pages=(*backlog.pages, *pages), tail=tail)
    excess = sum(page.count for page in backlog.pages[:-PAGES_MAX])
    return acknowledged(backlog, backlog.id, backlog.position + excess)


def over_limits(statuses: Sequence[BacklogStatus]) -> Iterator[tuple[BacklogStatus, int]]:
    """Yield the backlogs that exceed their account's limits, with the number of changes to drop.

    An account keeps its newest failing backlogs, and loses changes from its longest ones first.
    """
    by_account: dict[str, list[BacklogStatus]] = defaultdict(list)
    for status in sorted(statuses, key=lambda status: status.oldest_us):
        if status.address.consumer != SCAN:
            by_account[status.address.account].append(status)
    for of_account in by_account.values():
        abandoned = set([status for status in of_account if status.error][:-ACCOUNT_FAILING_MAX])
        yield from ((status, status.count) for status in of_account if status in abandoned)
        remaining = [status for status in of_account if status not in abandoned]
        excess = sum(status.count for status in remaining) - ACCOUNT_CHANGES_MAX
        for status in sorted(remaining, key=lambda status: -status.count):
            if excess > 0:
                yield status, min(excess, status.count)
            excess -= status.count


def may_deliver(backlog: Backlog | BacklogStatus, process: int, now_us: int) -> bool:
    """Return True if a process may take or renew the lease of a backlog.

    The lease only avoids duplicates and spaces out retries. A time that is too far ahead comes from
    a wrong clock, and is ignored.
    """
    longest_us = 2 * (LEASE_US if backlog.holder else RETRY_MAX_US)
    return backlog.holder == process or not now_us < backlog.until_us <= now_us + longest_us


def leased(backlog: Backlog, process: int, now_us: int) -> Backlog:
    """Return the backlog with a new lease for `process`, if that process may deliver."""
    if not may_deliver(backlog, process, now_us):
        return backlog
    return replace(backlog, holder=process, until_us=now_us + LEASE_US)


def postponed(backlog: Backlog, error: str, now_us: int) -> Backlog:
    """Return the backlog after a failed delivery. The delay grows with the age of the backlog."""
    delay_us = min(max((now_us - backlog.status.oldest_us) // 10, RETRY_MIN_US), RETRY_MAX_US)
    backlog = replace(backlog, error=error[:ERROR_CHARS_MAX], failures=backlog.failures + 1)
    return replace(backlog, holder=0, until_us=now_us + delay_us)


def has_expired(backlog: Backlog, change: Change, now_us: int) -> bool:
    """Return True if a change that cannot be delivered is old enough to be dropped.

    The number of failures must confirm the age, because a clock can jump.
    """
    return backlog.failures >= FAILURES_MAX and now_us - change.time_us >= RETENTION_US
