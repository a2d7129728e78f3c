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
    """Raise a 403 Fault if the caller uses a trust or another delegated credential.

    This prevents a delegated caller from accessing the secrets of the delegating user.
    """
    if identity.trust_id or is_delegated(identity):
        raise forbidden("Delegated tokens cannot access credentials directly.")


def reject_for_application_credentials(identity: Identity, *, change: bool) -> None:
    """Raise a 403 Fault if a delegated caller may not access application credentials.

    A caller that uses an application credential is rejected only if `change` is True. All other
    delegated callers are always rejected.

    Pass `change=True` if the request modifies application credentials and the caller's own
    credential is restricted. This function cannot look up that restriction.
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
    """Raise a 403 Fault if the caller uses a delegated credential, which may not manage trusts.

    An application credential is one example. A trust scope alone does not cause a rejection.
    """
    if is_delegated(identity):
        raise forbidden("Delegated tokens cannot manage trusts.")


def reject_other_tokens(identity: Identity, subject: Identity) -> None:
    """Raise a 403 Fault if a delegated caller may not revoke the token of `subject`.

    Such a caller may revoke only tokens that have the same trust and application credential as the
    caller's own token.
    """
    caller_delegation = (identity.trust_id, identity.application_credential_id)
    subject_delegation = (subject.trust_id, subject.application_credential_id)
    if (identity.trust_id or is_delegated(identity)) and caller_delegation != subject_delegation:
        raise forbidden("Delegated tokens cannot revoke other tokens of their user.")


def reject_other_trusts(identity: Identity, parent_id: str | None) -> None:
    """Raise a 403 Fault if a trust-scoped caller may not delete a given trust.

    Such a caller may delete only trusts that were redelegated directly from the caller's trust.
    `parent_id` is the ID of the parent of the trust to delete.
    """
    if identity.trust_id and identity.trust_id != parent_id:
        raise forbidden("A trust-scoped token can only delete trusts redelegated from its trust.")
