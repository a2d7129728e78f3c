"""Device components with one rule disabled, used by `sim.mutants`."""

from __future__ import annotations

from core.ballot import ZERO
from objectd.acceptor import Acceptor
from objectd.device import Device
from objectd.index import rows


class IgnorePromiseAcceptor(Acceptor):
    """Mutant acceptor that accepts ballots below its promise."""

    def accept_blocker(self, key: bytes, ballot: bytes, stored_ballot: bytes) -> bytes | None:
        """Compare only with the stored ballot, ignoring the promise."""
        del key
        return stored_ballot if ballot < stored_ballot else None


class SeriesOverStoredAcceptor(Acceptor):
    """Mutant acceptor that grants a series prepare even if the series has stored names.

    A series prepare requests one promise for a whole series of register names.
    """

    def series_blocker(self, range_id: bytes, ballot: bytes, stored_ballot: bytes) -> bytes | None:
        """Check only promises, ignoring stored ballots."""
        del stored_ballot
        return super().series_blocker(range_id, ballot, b"")


class IgnoreSeriesPromiseAcceptor(Acceptor):
    """Mutant acceptor that ignores its promises for a series of names."""

    def _promise_for(self, key: bytes) -> bytes:
        """Return only the register's own promise."""
        return self._promised.get(key, b"")


BROKEN_ACCEPTORS = {
    "accept-below-promise": IgnorePromiseAcceptor,
    "series-over-held": SeriesOverStoredAcceptor,
    "series-not-kept": IgnoreSeriesPromiseAcceptor,
}


class NameOnlyDigestDevice(Device):
    """Mutant device whose range digest depends only on names."""

    @staticmethod
    def register_digest(name: bytes, ballot: bytes, *, damaged: bool = False) -> bytes:
        """Compute the digest without the ballot."""
        del ballot
        return rows.register_digest(name, ZERO, damaged=damaged)


class NoDoubtDevice(Device):
    """Mutant device that votes although it may have lost earlier decisions."""

    def begin_doubt(self, promised_us: int = 0) -> None:
        """Ignore the possible data loss."""
        del promised_us


BROKEN_DEVICES = {
    "digest-ignores-versions": NameOnlyDigestDevice,
    "no-doubt": NoDoubtDevice,
}
