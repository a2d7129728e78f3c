"""Temporary access keys, as issued by AWS STS.

The encrypted session token holds all state, so nothing is stored or purged.

A session depends on the access key that requested it and ends with that key. It never outlives the
session that requested it.

A service's session depends on a grant instead. A grant is a text with which the service identifies
one use of a role, such as an instance's profile. The session ends when the service's lookup in
`Service.role_grants` no longer returns a role for it.
"""

from __future__ import annotations

import base64
import binascii
from typing import NamedTuple

import msgspec

from authd.service import Service
from authd.vault import Vault
from core.auth.identity import Identity
from core.auth.identity_wire import KeyReply
from core.errors import Corrupt

TOKEN_CHARS_MAX = 8192
ACCESS_KEY_PREFIX = "ASIA"  # The prefix of temporary access keys.
SECOND_US = 1_000_000


class Session(msgspec.Struct, array_like=True, frozen=True):
    """The contents of a session token.

    Attributes:
        secret: The temporary secret key.
        parent: The long-term access key, or the grant, on which the session depends.
        ends_us: The first moment at which the session is no longer valid.
        role_id: The assumed role, or "" if no role was assumed.
        name: The role session name.
        policy: The session policy, which limits the role's permissions, or "" for no limit.
        owner_id: The user of the key `parent`, or the service principal of the grant. Older
            releases neither write nor check this field.
        added_policy: Permissions that a service adds to those of the role, or "".
    """

    secret: str
    parent: str
    ends_us: int
    role_id: str = ""
    name: str = ""
    policy: str = ""
    owner_id: str = ""
    added_policy: str = ""


class IssuedSession(NamedTuple):
    """A session with the access key and token that are returned to the client."""

    access: str
    token: str
    session: Session


def issue_session(
    service: Service,
    signer: KeyReply,
    seconds: int,
    *,
    role_id: str = "",
    name: str = "",
    policy: str = "",
    added_policy: str = "",
) -> IssuedSession:
    """Create a session that lasts `seconds`, but not beyond the expiry of the `signer`."""
    end_us = service.now_us() + seconds * SECOND_US
    random = service.env.random_bytes
    access = ACCESS_KEY_PREFIX + base64.b32encode(random(10)).decode()
    secret = base64.b64encode(random(30)).decode()
    end_us = min(end_us, signer.ends_us or end_us)
    parent, owner_id = signer.identity.access_key, (signer.parent or signer.identity).user_id
    session = Session(secret, parent, end_us, role_id, name, policy, owner_id, added_policy)
    blob = msgspec.json.encode(session).decode()
    ciphertext = service.vault.encrypt(_vault_name(access), blob)
    return IssuedSession(access, base64.b64encode(ciphertext).decode(), session)


def issue_service_session(
    service: Service,
    principal: str,
    grant: str,
    role_id: str,
    name: str,
    seconds: int,
    *,
    added_policy: str = "",
) -> IssuedSession:
    """Create a role session named `name` for a service principal such as `ec2.amazonaws.com`."""
    signer = KeyReply("", Identity(user_id=principal, access_key=grant))
    return issue_session(
        service, signer, seconds, role_id=role_id, name=name, added_policy=added_policy
    )


def decrypt_session(vault: Vault, access: str, token: str) -> Session | None:
    """Decrypt a session token, or return None if it is invalid for the access key."""
    if len(token) > TOKEN_CHARS_MAX or not access.startswith(ACCESS_KEY_PREFIX):
        return None
    try:
        ciphertext = base64.b64decode(token, validate=True)
        return msgspec.json.decode(vault.decrypt(_vault_name(access), ciphertext), type=Session)
    except (Corrupt, binascii.Error, ValueError):
        return None


def _vault_name(access: str) -> str:
    """Return the name under which the vault encrypts the session token of an access key.

    The name never equals a credential ID, so a session token cannot be decrypted as a credential.
    """
    return f"session {access}"
