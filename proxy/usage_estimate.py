"""One proxy's estimate of the usage of an account with many containers. Pure.

The estimate is the result of the last scan of all containers, plus the uploads that the proxy has
admitted since. Overwrites, failed uploads and deletions make it too high. Uploads through other
proxies make it too low. A count of one container corrects that container's share.

Only uploads make a scan due, so an idle account costs nothing. The Swift conformance page
states the resulting bounds.
"""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

QUOTA_SHARES = 100  # A scan is due when the proxy has admitted one such share of a quota.
# A scan is also due after one upload for this many containers, which bounds its cost per upload.
CONTAINERS_PER_UPLOAD = 5
# The minimum interval between scans grows with the account, which bounds their share of a core.
INTERVAL_US_MIN = 1_000_000
INTERVAL_US_PER_CONTAINER = 1_000
# An older scan may lack any amount that other proxies have admitted since.
TRUSTED_FOR_US = 300_000_000


class Usage(NamedTuple):
    """A number of objects, their size, and the size of the parts of unfinished uploads."""

    objects: int = 0
    size_bytes: int = 0
    part_bytes: int = 0

    def plus(self, other: Usage, factor: int = 1) -> Usage:
        """Return the field-wise sum with `factor` times `other`."""
        return Usage(
            self.objects + factor * other.objects,
            self.size_bytes + factor * other.size_bytes,
            self.part_bytes + factor * other.part_bytes,
        )


NO_USAGE = Usage()


class AccountUsage:
    """The usage of an account's containers, with running totals."""

    def __init__(self) -> None:
        # The storage policy ID and usage of each container that is not empty.
        self.containers: dict[str, tuple[int, Usage]] = {}
        self._totals: dict[int | None, Usage] = {}

    def total(self, policy: int | None = None) -> Usage:
        """Return the usage of the containers with a storage policy ID, or of all containers."""
        return self._totals.get(policy, NO_USAGE)

    def of(self, container: str) -> Usage:
        """Return the usage of one container."""
        entry = self.containers.get(container)
        return NO_USAGE if entry is None else entry[1]

    def replace(self, container: str, policy: int, usage: Usage) -> None:
        """Set the usage of a container."""
        if container in self.containers:
            self._add_to_totals(*self.containers.pop(container), factor=-1)
        if usage != NO_USAGE:
            self.containers[container] = (policy, usage)
            self._add_to_totals(policy, usage, factor=1)

    def add(self, container: str, policy: int, usage: Usage) -> None:
        """Increase the usage of a container."""
        self.replace(container, policy, self.of(container).plus(usage))

    def _add_to_totals(self, policy: int, usage: Usage, factor: int) -> None:
        for key in (policy, None):
            self._totals[key] = self.total(key).plus(usage, factor)


class UsageEstimate:
    """The estimated usage of an account, and the schedule of its scans.

    `usage` is the part of the account that is known before the first scan.

    Attributes:
        has_unsized_upload: An upload of unknown size was admitted, so `usage` lacks its bytes.
    """

    def __init__(self, usage: AccountUsage) -> None:
        self.usage = usage
        self.has_unsized_upload = False
        self._growth = AccountUsage()  # Since the last scan began, so that scan may lack it.
        self._uploads = 0  # Since the last scan began.
        # Storage policy IDs of the containers whose usage is not a count, most recent last.
        self._uncounted: dict[str, int] = {}
        self._containers = 0
        self._scan_began_us: int | None = None
        self._is_scan_requested = True
        self._counted: set[str] = set()  # Containers counted since the last scan began.
        self._adopted_us: int | None = None  # Start of the last scan that has finished.
        self._unscanned = NO_USAGE  # Uploads that this scan may lack.

    def record_upload(self, container: str, policy: int, size: int | None, *, part: bool) -> None:
        """Add an admitted upload of `size` bytes, or of unknown size, as if it were a new name."""
        # A part counts as at least one byte, so that the next count includes the container's parts.
        usage = Usage(part_bytes=size or 1) if part else Usage(1, size or 0)
        self.usage.add(container, policy, usage)
        self._growth.add(container, policy, usage)
        self._unscanned = self._unscanned.plus(usage)
        self._uploads += 1
        self._uncounted.pop(container, None)
        self._uncounted[container] = policy
        self.has_unsized_upload |= size is None

    def record_count(self, container: str, policy: int, counted: Usage) -> None:
        """Replace the estimate for a container with its statistics."""
        if self._scan_began_us is not None:
            difference = counted.plus(self.usage.of(container), -1)
            self._growth.add(container, policy, Usage(*(max(0, field) for field in difference)))
        self.usage.replace(container, policy, counted)
        self._counted.add(container)
        self._uncounted.pop(container, None)

    def has_parts(self, container: str) -> bool:
        """Return True if the estimate for a container includes parts of unfinished uploads."""
        return bool(self.usage.of(container).part_bytes)

    def uncounted(self, limit: int) -> list[tuple[str, int]]:
        """Return the containers last written without a count since, with their policy IDs."""
        return list(islice(reversed(self._uncounted.items()), limit))

    # -- Scans ------------------------------------------------------------------------------------

    def has_grown_by_share_of(self, size_bytes: int | None, objects: int | None) -> bool:
        """Return True if the growth since the last scan exceeds one share of either quota."""
        return _exceeds_share(self._growth.total(), size_bytes, objects)

    def must_await_scan(
        self, size: int, size_bytes: int | None, objects: int | None, now_us: int
    ) -> bool:
        """Return True if no recent scan has finished, and an upload would exceed the one share.

        `size` is the upload's size in bytes. `size_bytes` and `objects` are the quotas.
        """
        if self._adopted_us is not None and 0 <= now_us - self._adopted_us < TRUSTED_FOR_US:
            return False
        return _exceeds_share(self._unscanned.plus(Usage(1, size)), size_bytes, objects)

    def request_scan(self) -> None:
        """Make a scan due as soon as the minimum interval has passed."""
        self._is_scan_requested = True

    def is_scan_due(self, now_us: int) -> bool:
        """Return True if a scan should begin now."""
        interval_us = max(INTERVAL_US_MIN, self._containers * INTERVAL_US_PER_CONTAINER)
        if self._scan_began_us is not None and 0 <= now_us - self._scan_began_us < interval_us:
            return False
        return self._is_scan_requested or self._uploads * CONTAINERS_PER_UPLOAD >= self._containers

    def begin_scan(self, now_us: int) -> None:
        """Record the start of a scan."""
        self._scan_began_us = now_us
        self._is_scan_requested = False
        self._growth = AccountUsage()
        self._counted = set()
        self._uploads = 0

    def finish_scan(self, scanned: AccountUsage, containers: int) -> None:
        """Adopt the result of a scan over `containers` containers.

        The scan may have missed the growth since its start, so that growth is added again. A
        container that was counted meanwhile already includes it, and gets the larger usage.
        """
        for container, (policy, usage) in self._growth.containers.items():
            if container in self._counted:
                larger = map(max, scanned.of(container), self.usage.of(container))
                scanned.replace(container, policy, Usage(*larger))
            else:
                scanned.add(container, policy, usage)
        self._adopted_us, self._unscanned = self._scan_began_us, self._growth.total()
        self._uncounted = {name: entry[0] for name, entry in self._growth.containers.items()}
        self.usage = scanned
        self._containers = containers


def _exceeds_share(usage: Usage, size_bytes: int | None, objects: int | None) -> bool:
    used_bytes = usage.size_bytes + usage.part_bytes
    return (size_bytes is not None and used_bytes * QUOTA_SHARES > size_bytes) or (
        objects is not None and usage.objects * QUOTA_SHARES > objects
    )
