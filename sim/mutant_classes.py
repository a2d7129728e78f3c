"""Parts of a device with one rule left out: what mutants are made of. See `sim.mutants`."""

from __future__ import annotations

from core.ballot import ZERO
from objectd.acceptor import Acceptor
from objectd.device import Device
from objectd.index import rows


class BrokenAcceptor(Acceptor):
    """A mutant: accepts below what it has promised."""

    def accept_refusal(self, key: bytes, ballot: bytes, held: bytes) -> bytes | None:
        """Look only at what is held."""
        del key
        return held if ballot < held else None


class GenerousAcceptor(Acceptor):
    """A mutant: promises a series of names although some are held."""

    def series_refusal(self, range_id: bytes, ballot: bytes, held: bytes) -> bytes | None:
        """Look only at promises."""
        del held
        return super().series_refusal(range_id, ballot, b"")


class ForgetfulAcceptor(Acceptor):
    """A mutant: does not keep what it has promised for a series of names."""

    def _promise_for(self, key: bytes) -> bytes:
        """Look only at the register's own."""
        return self._promised.get(key, b"")


BROKEN_ACCEPTORS = {
    "accept-below-promise": BrokenAcceptor,
    "series-over-held": GenerousAcceptor,
    "series-not-kept": ForgetfulAcceptor,
}


class IgnorantDevice(Device):
    """A mutant: the digest of a range depends on its names only."""

    @staticmethod
    def register_digest(name: bytes, ballot: bytes, *, damaged: bool = False) -> bytes:
        """Leave the ballot out."""
        del ballot
        return rows.register_digest(name, ZERO, damaged=damaged)


class SureDevice(Device):
    """A mutant: takes part in decisions although it may have forgotten some."""

    def begin_doubt(self, promised_us: int = 0) -> None:
        """Forget about it."""
        del promised_us


BROKEN_DEVICES = {
    "digest-ignores-versions": IgnorantDevice,
    "no-doubt": SureDevice,
}
