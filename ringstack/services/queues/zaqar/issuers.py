"""The check of a signed URL together with its issuer, for clients and for alarm actions."""

from __future__ import annotations

from core.auth.issuer import Issuer
from core.aws.authenticator import Authenticator
from core.timestamps import parse_time
from ringstack.services.queues.zaqar.call import not_found
from ringstack.services.queues.zaqar.signed_urls import Grant, issuer_in, rejected


async def url_expiry_us(authenticator: Authenticator, grant: Grant, signature: str) -> int:
    """Return the time at which a URL ends. `Grant.verify` must have accepted the signature.

    Raises:
        ZaqarError: 404 if the issuer has lost access, or if the URL has no issuer.
        Unavailable: The identity service cannot be reached.
    """
    expires_us = parse_time(grant.expires) or 0
    if not authenticator.checks_issuers():
        return expires_us
    if not (issuer := issuer_in(signature)):
        raise not_found("The signed URL was created before an upgrade. Create a new one.")
    if not (issuer_end_us := await authenticator.issuer_expiry_us(Issuer.decode(issuer))):
        raise rejected()
    return min(expires_us, issuer_end_us)
