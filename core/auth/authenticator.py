"""Local verification of bearer tokens, using key files and pushed revocations.

The identity service is never called, so verification keeps working while it is down. Verified
tokens are held in a bounded cache. Expiry and revocation are checked on every use.
"""

from __future__ import annotations

from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.revocation import RevocationList
from core.auth.token import decrypt_identity
from core.env import Env
from core.errors import Refused

CACHE_MAX = 4096
RELOAD_EVERY_US = 1_000_000


class Authenticator:
    """A verifier that converts tokens to identities."""

    def __init__(self, env: Env, keyring: Keyring, revoked: RevocationList) -> None:
        self._env = env
        self._keyring = keyring
        self._revoked = revoked
        self._cache: dict[str, Identity] = {}
        self._generation = keyring.generation
        self._reloaded_us = 0

    def verify(self, token: str, *, limited: bool = False) -> Identity:
        """Return the identity of a token that is currently valid.

        A token with access rules is rejected unless `limited` is set. By setting it, the caller
        promises to enforce the rules or not to act on the token.

        Raises:
            Refused: With code BadToken, UnknownKey, ExpiredToken, RevokedToken or LimitedToken.
        """
        now_us = self._env.wall_us()
        if self._generation != self._keyring.generation:
            self._generation = self._keyring.generation
            self._cache.clear()  # A key may have been removed.
        identity = self._cache.get(token)
        if identity is None:
            identity = self._decrypt(token, now_us)
            if len(self._cache) >= CACHE_MAX:
                self._cache.clear()
            self._cache[token] = identity
        if now_us >= identity.expires_us:
            self._cache.pop(token, None)
            raise Refused("ExpiredToken", "the token has expired")
        if self._revoked.revoked(identity):
            raise Refused("RevokedToken", "the token has been revoked")
        if identity.access_limited and not limited:
            raise Refused("LimitedToken", "the token's access rules do not allow this request")
        return identity

    def _decrypt(self, token: str, now_us: int) -> Identity:
        try:
            return decrypt_identity(self._keyring.keys, token)
        except Refused as error:
            # The keys may have been rotated. Reloads are rate-limited so that bad tokens cannot
            # cause disk load.
            if error.code != "UnknownKey" or abs(now_us - self._reloaded_us) < RELOAD_EVERY_US:
                raise
            self._reloaded_us = now_us
            if not self._keyring.reload_if_changed():
                raise
        return decrypt_identity(self._keyring.keys, token)
