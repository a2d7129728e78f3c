"""The issuer of a bearer grant, such as a signed URL or a subscription. Pure.

A grant records its issuer, and works only while the identity service confirms that issuer
(`authd.credential.issuers`). docs/reference/grants.md lists all grants.
"""

from __future__ import annotations

import base64

import msgspec

from core.auth.identity import Identity

SHARED_FORMAT = 6  # Older nodes can neither verify an issuer nor look one up.


class Issuer(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """A project, and the user and delegation that acted in it.

    Without a `user_id`, the grant belongs to the project alone.
    """

    project_id: str
    user_id: str = ""
    application_credential_id: str = ""
    trust_id: str = ""
    federation: tuple[str, str, tuple[str, ...]] | None = None

    @classmethod
    def of(cls, identity: Identity) -> Issuer:
        """Return the issuer of the grants that a caller creates."""
        return cls(
            identity.project_id,
            identity.user_id,
            identity.application_credential_id,
            identity.trust_id,
            identity.federation,
        )

    @classmethod
    def decode(cls, text: str) -> Issuer:
        """Return the issuer in a trusted result of `encode`."""
        return msgspec.json.decode(base64.urlsafe_b64decode(text + "=="), type=cls)

    def encode(self) -> str:
        """Return a text that needs no quoting in a URL or a header."""
        return base64.urlsafe_b64encode(msgspec.json.encode(self)).decode().rstrip("=")
