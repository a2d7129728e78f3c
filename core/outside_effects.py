"""The guard that keeps a restored cloud from acting on the world outside it.

The original cloud may still be running, for example during a rehearsal.
"""

from __future__ import annotations

from core.errors import Conflict
from core.installation import Config, Installation


class OutsideEffects:
    """The permission for webhooks, e-mail, power control and backups. By default, it is granted."""

    def __init__(self, unconfirmed: Installation | None = None) -> None:
        self._unconfirmed = unconfirmed

    @classmethod
    def of(cls, installation: Installation, config: Config) -> OutsideEffects:
        """Return the guard of a process that started with `config`."""
        return cls(installation if config.backup.recovery else None)

    def are_held(self) -> bool:
        """Return True until the operator confirms the restore, which needs no restart."""
        if self._unconfirmed is not None and not self._unconfirmed.config().backup.recovery:
            self._unconfirmed = None
        return self._unconfirmed is not None

    def check(self, effect: str) -> None:
        """Raise Conflict if effects are held. `effect` names one, such as `power control`."""
        if self.are_held():
            raise Conflict(
                "UnconfirmedRestore",
                f"{effect} is disabled, because this cloud was restored from a backup. If it "
                "replaces the original, its operator must run `ringstack backup confirm`",
            )
