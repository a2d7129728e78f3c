"""One-time login links, for opening the console of a new cloud without a password."""

from __future__ import annotations

import base64
import hashlib
from typing import NamedTuple

from core.env import Env
from ringstack.dashboard.session import Session

TICKET_TTL_US = 600_000_000
PER_USER_MAX = 10  # Per user; the oldest tickets are evicted first.


class _Ticket(NamedTuple):
    session: Session
    expires_us: int


class LoginLinks:
    """In-memory store of login tickets. A restart invalidates them all.

    Every ticket starts with `prefix`.
    """

    def __init__(self, env: Env, prefix: str = "") -> None:
        self._env = env
        self._prefix = prefix
        self._tickets: dict[bytes, _Ticket] = {}

    def create(self, session: Session) -> str:
        """Create a ticket for a session and return it.

        If the user already has `PER_USER_MAX` tickets, the oldest one is invalidated. Tickets of
        other users are not affected.
        """
        now_us = self._env.wall_us()
        valid_tickets = {
            name: entry for name, entry in self._tickets.items() if entry.expires_us > now_us
        }
        user_tickets = [
            name
            for name, entry in valid_tickets.items()
            if entry.session.user_id == session.user_id
        ]
        for name in user_tickets[::-1][PER_USER_MAX - 1 :]:
            del valid_tickets[name]
        ticket = self._prefix + base64.urlsafe_b64encode(self._env.random_bytes(24)).decode()
        self._tickets = {**valid_tickets, _digest(ticket): _Ticket(session, now_us + TICKET_TTL_US)}
        return ticket

    def find(self, ticket: str) -> Session | None:
        """Return a ticket's session, or None if the ticket is unknown or expired."""
        entry = self._tickets.get(_digest(ticket))
        return entry.session if entry and entry.expires_us > self._env.wall_us() else None

    async def redeem(self, ticket: str, *, consume: bool) -> Session | None:
        """Return a ticket's session like `find`, and invalidate the ticket if `consume` is set.

        Raises:
            Unavailable: The ticket is stored on another node, which does not respond.
        """
        session = self.find(ticket)
        if consume:
            self.revoke(ticket)
        return session

    def revoke(self, ticket: str) -> None:
        """Invalidate a ticket."""
        self._tickets.pop(_digest(ticket), None)


def _digest(ticket: str) -> bytes:
    """Hash a ticket for lookup, so that timing does not reveal how close a guess is."""
    return hashlib.sha256(ticket.encode()).digest()
