"""Restrictions on callers that use a trust, application credential or EC2 key. Pure.

A delegated caller must not create anything that outlives or exceeds the delegation.
"""

from __future__ import annotations

from core.api.fault import forbidden
from core.auth.identity import Identity

DELEGATED_METHODS = frozenset({"application_credential", "ec2credential", "oauth1", "s3"})


def is_delegated(identity: Identity) -> bool:
    """Return True if the caller authenticated with a delegated credential."""
    return bool(identity.application_credential_id) or bool(
        DELEGATED_METHODS & set(identity.methods)
    )


def reject_delegated(identity: Identity) -> None:
    """Raise a 403 Fault for any trust or delegation, to protect a user's secrets."""
    if identity.trust_id or is_delegated(identity):
        raise forbidden("Delegated tokens cannot access credentials directly.")


def reject_for_application_credentials(identity: Identity, *, change: bool) -> None:
    """Raise a 403 Fault if the delegation may not access application credentials.

    Among delegations, only an application credential has access, and only an unrestricted one may
    modify. The caller looks that up in the database, and passes `change=False` for an unrestricted
    credential.
    """
    if identity.application_credential_id:
        if change:
            raise forbidden(
                "Using method 'application_credential' is not allowed for managing additional "
                "application credentials."
            )
    elif identity.trust_id or is_delegated(identity):
        raise forbidden("Delegated tokens cannot manage application credentials.")


def reject_for_trusts(identity: Identity) -> None:
    """Raise a 403 Fault if a delegation other than a trust tries to manage trusts."""
    if is_delegated(identity):
        raise forbidden("Delegated tokens cannot manage trusts.")


def reject_other_tokens(identity: Identity, subject: Identity) -> None:
    """Raise a 403 Fault if a delegated caller revokes a token outside its delegation."""
    caller_delegation = (identity.trust_id, identity.application_credential_id)
    subject_delegation = (subject.trust_id, subject.application_credential_id)
    if (identity.trust_id or is_delegated(identity)) and caller_delegation != subject_delegation:
        raise forbidden("Delegated tokens cannot revoke other tokens of their user.")


def reject_other_trusts(identity: Identity, parent_id: str | None) -> None:
    """Raise a 403 Fault if a trust deletes a trust that is not its direct child.

    `parent_id` is the parent of the trust to delete.
    """
    if identity.trust_id and identity.trust_id != parent_id:
        raise forbidden("A trust-scoped token can only delete trusts redelegated from its trust.")
