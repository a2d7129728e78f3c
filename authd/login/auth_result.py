"""The combined result of a login's authentication methods."""

from __future__ import annotations

from typing import NamedTuple

from authd.tables.application_credential import ApplicationCredentialRow
from authd.tables.trust import TrustRow
from authd.tables.user import UserRow
from core.api.fault import unauthorized
from core.auth.identity import Identity


class AuthResult(NamedTuple):
    """An authenticated user, and the limits that apply to the new token.

    Attributes:
        expires_us: The latest time at which the new token may expire, or None for no extra limit.
        chain_id: If the user authenticated with a token, the audit ID of the first token in that
            chain of tokens.
        read_us: The time at which the stored secret, such as a password hash, was read, or 0.
            Verification is slow, so the new token uses this as its issue time. A revocation during
            the verification then also applies to the new token.
        renewal_key: The contents of the renewal key, if the only method was `renewal`.
    """

    user: UserRow
    methods: tuple[str, ...]
    expires_us: int | None = None
    chain_id: str = ""
    federation: tuple[str, str, tuple[str, ...]] | None = None
    application_credential: ApplicationCredentialRow | None = None
    trust: TrustRow | None = None
    thumbprint: str = ""
    read_us: int = 0
    renewal_key: Identity | None = None


def combine(first: AuthResult, second: AuthResult) -> AuthResult:
    """Combine two results, keeping the stricter limits.

    Raises:
        Fault: The results are for different users (401).
    """
    if first.user["id"] != second.user["id"]:
        raise unauthorized()
    expiries = [result.expires_us for result in (first, second) if result.expires_us is not None]
    read_times = [result.read_us for result in (first, second) if result.read_us]
    return AuthResult(
        first.user,
        tuple(dict.fromkeys(first.methods + second.methods)),
        min(expiries) if expiries else None,
        first.chain_id or second.chain_id,
        first.federation or second.federation,
        first.application_credential or second.application_credential,
        first.trust or second.trust,
        first.thumbprint or second.thumbprint,
        min(read_times, default=0),
    )
