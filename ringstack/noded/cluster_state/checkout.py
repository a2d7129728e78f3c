"""Exclusive access to the membership list, the join tokens and the ring, wherever they are stored.

Without high availability they are the primary node's files, under the ring's lock. With it they are
rows (`ringstack.noded.cluster_state.staging`), and only then is the database library imported.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple, ParamSpec, TypeVar

from core.errors import Conflict
from core.installation import Installation
from core.rpc.membership import Membership, decode_signed
from core.rpc.mtls import MEMBERSHIP_FILE, Trust
from ring.store import RingStore
from ringstack.noded import ring_lock
from ringstack.noded.cluster_state.lease import Fence

P = ParamSpec("P")
T = TypeVar("T")

LOCK_WAIT_S = 0.5  # The conductor holds the lock while it writes an epoch.
ATTEMPTS_MAX = 8


class Checkout(NamedTuple):
    """The ring, and the directory with the membership list and the join tokens."""

    rings: RingStore
    identity: Path

    def membership(self) -> Membership:
        """Return the membership list of a cluster."""
        return decode_signed((self.identity / MEMBERSHIP_FILE).read_bytes()).roster


def has_controllers(installation: Installation) -> bool:
    """Return True if this node's membership list shows that high availability is enabled."""
    is_member = (installation.identity / MEMBERSHIP_FILE).exists()
    return is_member and bool(Trust(installation.identity).membership().controllers)


@contextlib.contextmanager
def change(installation: Installation, fence: Fence | None = None) -> Iterator[Checkout]:
    """Yield the current state for a change. The call blocks, so it must not run in an event loop.

    With high availability, the block takes effect as a whole when it ends without an error, and
    only if the lease matches `fence`.

    Raises:
        Conflict: Another command is changing the state, or the lease has changed.
        NotFound: There is no ring directory.
        Unavailable: The database failed.
    """
    if not has_controllers(installation):
        rings = RingStore(installation.ring)
        with ring_lock.locked(rings, LOCK_WAIT_S):
            if not has_controllers(installation):  # The activation holds the same lock.
                yield Checkout(rings, installation.identity)
                return
    from ringstack.noded.cluster_state.staging import staged

    with staged(installation, fence) as directory:
        yield Checkout(RingStore(directory / "ring"), directory / "identity")


def retried(operation: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function that makes one `change`, to repeat it if another commit came first."""

    @functools.wraps(operation)
    def repeat(*arguments: P.args, **keywords: P.kwargs) -> T:
        for _ in range(ATTEMPTS_MAX - 1):
            try:
                return operation(*arguments, **keywords)
            except Conflict as error:
                if error.code != "ConcurrentChange":
                    raise
        return operation(*arguments, **keywords)

    return repeat


def refresh(installation: Installation) -> None:
    """Update the node's files from the database, if high availability is enabled.

    The call blocks, and raises the errors of `change`.
    """
    if has_controllers(installation):
        from ringstack.noded.cluster_state import staging

        retried(staging.refresh)(installation)
