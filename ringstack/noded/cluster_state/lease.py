"""Rules of the lease that assigns the role of primary node to one controller. Pure.

Safety does not depend on time. Every assignment raises the term, and the conductor's commits check
the term in their transaction. The times below only decide when the role moves.

No node can renew the lease during a database outage, so an expired lease proves nothing. Another
controller therefore waits until the lease has stayed expired while the database accepted writes.
"""

from __future__ import annotations

from typing import NamedTuple

from core.errors import Conflict

EXPIRY_US = 12_000_000
# How long a lease must stay expired, depending on whether the holder's node daemon responds.
SILENT_GRACE_S = 3.0
RESPONDING_GRACE_S = 20.0
OBSERVATION_GAP_S = 6.0  # A longer gap means that the database or the observer was frozen.
FIRST_TERM = 0  # The term between the activation and the first renewal.


class Lease(NamedTuple):
    """The holder's node name, its term, and its last renewal by the database's clock."""

    holder: str
    term: int
    renewed_us: int

    def is_expired(self, now_us: int) -> bool:
        """Return True if the lease is old. The clock can step back in a database failover."""
        return abs(now_us - self.renewed_us) > EXPIRY_US

    def renewed(self, node: str, term: int | None, now_us: int) -> Lease:
        """Return the lease after a renewal by `node`, which changes only that node's own lease.

        `term` is the term of the renewing process, or None. Unless it is current, the process
        starts a new term, which fences its predecessor on the same node.
        """
        if node != self.holder:
            return self
        return Lease(node, self.term + (term != self.term), now_us)

    def assigned(self, keeper: str, now_us: int) -> Lease:
        """Return the lease after the commit of a list that names `keeper` as the primary node."""
        return self if keeper == self.holder else Lease(keeper, self.term + 1, now_us)


class Fence(NamedTuple):
    """The lease that a commit requires. A takeover also requires the time of the last renewal."""

    holder: str
    term: int
    renewed_us: int | None = None

    def check(self, lease: Lease) -> None:
        """Raise Conflict unless `lease` is the required one."""
        is_renewed = self.renewed_us not in {None, lease.renewed_us}
        if is_renewed or (lease.holder, lease.term) != (self.holder, self.term):
            raise Conflict(
                "LeaseChanged", f"node {lease.holder} holds the lease, in term {lease.term}"
            )


class ExpiryWatch:
    """One controller's observations of an expired lease, each made in a write transaction."""

    def __init__(self) -> None:
        self._lease: Lease | None = None
        self._first_s = self._last_s = 0.0

    def reset(self) -> None:
        """Discard the observations, because the lease is valid or the database has failed."""
        self._lease = None

    def may_take_over(self, lease: Lease, now_s: float, *, holder_responds: bool) -> bool:
        """Record an observation at a monotonic time, and return True if the grace has ended."""
        if lease != self._lease or now_s - self._last_s > OBSERVATION_GAP_S:
            self._lease, self._first_s = lease, now_s
        self._last_s = now_s
        return now_s - self._first_s >= (RESPONDING_GRACE_S if holder_responds else SILENT_GRACE_S)
