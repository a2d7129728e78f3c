"""Authentication methods, which turn a client's credentials into an AuthResult.

All rejections of one type look the same and take equally long, so they do not reveal which users
exist.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

from authd.credential import credentials
from authd.identity import password_rules, users
from authd.login import logins, mfa_rules, passcodes
from authd.login.auth_result import AuthResult
from authd.login.known_addresses import login_source_of
from authd.login.scope import EntityRef, parse_reference
from authd.resource import domains
from authd.service import Service
from authd.tables import application_credential as application_credential_tables
from authd.tables.application_credential import ApplicationCredentialRow
from authd.tables.user import UserRow
from core.api.fault import bad_request, forbidden, not_found, unauthorized
from core.auth import renewal_key
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.errors import Refused
from core.json_types import JsonObject
from core.observability.request_scope import FAILED, Actor, set_current_actor
from core.sql import rows
from core.sql.database import Connection

PASSWORD_CHARS_MAX = 4096

APPLICATION_CREDENTIALS = application_credential_tables.application_credential


class LoginAttempt(NamedTuple):
    """The context of a login: the client address and the results of earlier methods."""

    address: str
    previous: AuthResult | None = None


Method = Callable[[Service, JsonObject, LoginAttempt], Awaitable[AuthResult]]


async def find_user(db: Connection, name: EntityRef) -> UserRow | None:
    """Return the named user, or None unless the user and their domain are enabled."""
    if name.id:
        row = await rows.by_id(db, users.TABLE, name.id)
    else:
        domain_id = name.domain_id
        if not domain_id:
            domain = await domains.get_by_name(db, name.domain_name)
            domain_id = domain["id"] if domain else ""
        row = await users.get_by_name(db, domain_id, name.name)
    if row is None or not row["enabled"]:
        return None
    domain = await rows.by_id(db, domains.TABLE, row["domain_id"])
    return row if domain is not None and domain["enabled"] else None


async def password(service: Service, payload: JsonObject, attempt: LoginAttempt) -> AuthResult:
    """Authenticate with a password.

    The payload is `{"user": {"id" | "name" + "domain", "password"}}`.
    """
    user = payload.get("user")
    if not isinstance(user, dict) or not isinstance(user.get("password"), str):
        raise bad_request("Expecting to find user.password in password.")
    if len(user["password"]) > PASSWORD_CHARS_MAX:
        raise unauthorized()
    name = parse_reference(user, "password.user")
    source = login_source_of(attempt.address, "/".join(name))
    service.hasher.check_capacity(source)
    read_us = service.now_us()
    async with service.database.read() as db:
        row = await find_user(db, name)
    await logins.check_password(service, row, user["password"], source)
    assert row is not None
    return AuthResult(row, ("password",), read_us=read_us)


async def token(service: Service, payload: JsonObject, attempt: LoginAttempt) -> AuthResult:
    """Authenticate with an existing token, given as `{"id": "<token>"}`.

    The new token never outlives the old one or exceeds its delegation.
    """
    del attempt
    presented = payload.get("id")
    if not isinstance(presented, str):
        raise bad_request("Expecting to find id in token.")
    return await result_for_identity(service, _verify_exchangeable(service, presented))


def _verify_exchangeable(service: Service, presented: str) -> Identity:
    verifier = Authenticator(service.env, service.keyring, service.revoked)
    try:
        # The new token inherits the access rules.
        identity = verifier.verify(presented, limited=True)
    except Refused:
        raise not_found("token", "the token that was presented") from None
    if identity.trust_id or mfa_rules.SIGNATURE_METHODS.intersection(identity.methods):
        raise forbidden(
            "A token issued for a trust or a signature cannot be used to get another token."
        )
    return identity


async def renewal(service: Service, payload: JsonObject, attempt: LoginAttempt) -> AuthResult:
    """Authenticate with a valid token and the renewal key of its login, as `{"id", "key"}`.

    The new token may outlive the old one, but not the key. It inherits the old token's issue time,
    so a revocation that races with the renewal applies to both tokens.
    """
    del attempt
    presented, presented_key = payload.get("id"), payload.get("key")
    if not isinstance(presented, str) or not isinstance(presented_key, str):
        raise bad_request("Expecting to find id and key in renewal.")
    identity = _verify_exchangeable(service, presented)
    try:
        key = renewal_key.decrypt(service.keyring, presented_key)
    except Refused:
        raise unauthorized() from None
    now_us = service.now_us()
    is_same_login = (key.user_id, key.chain_id) == (identity.user_id, identity.chain_id)
    if not is_same_login or now_us >= key.expires_us or service.revoked.revoked(key):
        raise unauthorized()
    if identity.application_credential_id or identity.federation:  # These have their own expiry.
        raise unauthorized()
    result = await result_for_identity(service, identity)
    if "password" in identity.methods:
        async with service.database.read() as db:
            stored = await users.current_password(db, identity.user_id)
        options = result.user["options"]
        if stored is None or password_rules.is_expired(options, stored["expires_us"], now_us):
            raise unauthorized()
    return result._replace(expires_us=key.expires_us, read_us=identity.issued_us, renewal_key=key)


async def result_for_identity(service: Service, identity: Identity) -> AuthResult:
    """Return the AuthResult for a verified token or receipt, or raise a 401 Fault."""
    async with service.database.read() as db:
        row = await find_user(db, EntityRef(id=identity.user_id))
        credential = None
        if identity.application_credential_id:
            credential = await rows.by_id(
                db, APPLICATION_CREDENTIALS, identity.application_credential_id
            )
            if credential is None:
                raise unauthorized()
    if row is None:
        raise unauthorized()
    methods = identity.methods if "token" in identity.methods else (*identity.methods, "token")
    return AuthResult(
        row,
        methods,
        identity.expires_us,
        identity.chain_id,
        identity.federation,
        application_credential=credential,
        thumbprint=identity.thumbprint,
    )


async def totp(service: Service, payload: JsonObject, attempt: LoginAttempt) -> AuthResult:
    """Authenticate with a TOTP passcode (see `authd.login.passcodes`).

    The payload is `{"user": {"id" | "name" + "domain", "passcode"}}`. The passcode is checked only
    if another method or a receipt has authenticated the same user, or if one of the user's rules
    allows TOTP alone.
    """
    user = payload.get("user")
    if not isinstance(user, dict) or not isinstance(user.get("passcode"), str):
        raise bad_request("Expecting to find user.passcode in totp.")
    name = parse_reference(user, "totp.user")
    async with service.database.read() as db:
        row = await find_user(db, name)
    if row is None or not _is_totp_allowed(row, attempt.previous):
        raise unauthorized()
    async with service.database.write() as db:
        totp_credentials = await credentials.list_for_user(db, service.vault, row["id"], "totp")
        secrets = [credential["blob"] for credential in totp_credentials]
        accepted = await passcodes.consume(
            db, row["id"], secrets, user["passcode"], service.now_us()
        )
    if not accepted:
        raise unauthorized()
    return AuthResult(row, ("totp",))


def _is_totp_allowed(user: UserRow, previous: AuthResult | None) -> bool:
    """Return True if this login may check a TOTP passcode for `user`.

    If an earlier method has succeeded (`previous`), it must have authenticated the same user. If
    none has, one of the user's MFA rules must allow TOTP alone.
    """
    if previous is not None:
        return previous.user["id"] == user["id"]
    return frozenset({"totp"}) in mfa_rules.rules_of(user["options"])


async def application_credential(
    service: Service, payload: JsonObject, attempt: LoginAttempt
) -> AuthResult:
    """Authenticate with an application credential.

    The payload is `{"id" | "name" + "user", "secret"}`.
    """
    secret = payload.get("secret")
    if not isinstance(secret, str):
        raise bad_request("Expecting to find secret in application_credential.")
    if len(secret) > PASSWORD_CHARS_MAX:
        raise unauthorized()
    source = login_source_of(attempt.address, _credential_reference(payload))
    service.hasher.check_capacity(source)
    read_us = service.now_us()
    async with service.database.read() as db:
        credential = await _find_application_credential(db, payload)
        row = await find_user(db, EntityRef(id=credential["user_id"])) if credential else None
    if row is not None:
        set_current_actor(Actor(FAILED, row["name"], row["id"]))
    matches = await service.hasher.verify(
        secret, credential["hash"] if credential else None, source
    )
    if credential is None or row is None or not matches:
        raise unauthorized()
    service.known_addresses.record_success(source)
    expires_us = credential["expires_us"]
    if expires_us is not None and service.now_us() >= expires_us:
        raise unauthorized()
    methods = ("application_credential",)
    return AuthResult(row, methods, expires_us, application_credential=credential, read_us=read_us)


def _credential_reference(payload: JsonObject) -> str:
    """Return the ID or qualified name that the payload uses, or raise a 400 Fault."""
    if payload.get("id") is not None:
        return parse_reference(payload, "application_credential").id
    if not isinstance(payload.get("name"), str):
        raise bad_request("Expecting to find id or name in application_credential.")
    return "/".join(
        (*parse_reference(payload.get("user"), "application_credential.user"), payload["name"])
    )


async def _find_application_credential(
    db: Connection, payload: JsonObject
) -> ApplicationCredentialRow | None:
    if payload.get("id") is not None:
        name = parse_reference(payload, "application_credential")
        return await rows.by_id(db, APPLICATION_CREDENTIALS, name.id)
    user = await find_user(db, parse_reference(payload.get("user"), "application_credential.user"))
    if user is None:
        return None
    return await rows.first_by(
        db, APPLICATION_CREDENTIALS, user_id=user["id"], name=payload["name"]
    )


METHODS: Mapping[str, Method] = {
    "password": password,
    "token": token,
    "renewal": renewal,
    "totp": totp,
    "application_credential": application_credential,
}
