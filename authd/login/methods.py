"""The methods of a log-in: each turns what a client presents into a proof of who it is, or a 401.

All refusals of one kind look the same and take as long, so that they tell nothing about who exists.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

from authd.credential import credentials
from authd.identity import users
from authd.login import logins, mfa_rules, passcodes
from authd.login.auth_result import AuthResult
from authd.login.known_addresses import asker_of
from authd.login.scope import Name, name_of
from authd.resource import domains
from authd.service import Service
from authd.tables import application_credential as application_credential_tables
from core.api.fault import bad_request, forbidden, not_found, unauthorized
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

PASSWORD_CHARS_MAX = 4096

APPLICATION_CREDENTIALS = application_credential_tables.application_credential


class Attempt(NamedTuple):
    """The log-in that a method is part of: the address it comes from, and what was shown before."""

    source: str
    before: AuthResult | None = None


Method = Callable[[Service, dict[str, Any], Attempt], Awaitable[AuthResult]]


async def find_user(db: Connection, name: Name) -> Row | None:
    """The user a body names, if they are there and enabled, as is their domain."""
    if name.id:
        row = await rows.by_id(db, users.TABLE, name.id)
    else:
        domain_id = name.domain_id
        if not domain_id:
            domain = await domains.named(db, name.domain_name)
            domain_id = domain["id"] if domain else ""
        row = await users.named(db, domain_id, name.name)
    if row is None or not row["enabled"]:
        return None
    domain = await rows.by_id(db, domains.TABLE, row["domain_id"])
    return row if domain is not None and domain["enabled"] else None


async def password(authority: Service, given: dict[str, Any], attempt: Attempt) -> AuthResult:
    """`{"user": {"id" | "name" + "domain", "password"}}`."""
    user = given.get("user")
    if not isinstance(user, dict) or not isinstance(user.get("password"), str):
        raise bad_request("Expecting to find user.password in password.")
    if len(user["password"]) > PASSWORD_CHARS_MAX:
        raise unauthorized()
    name = name_of(user, "password.user")
    asker = asker_of(attempt.source, "/".join(name))
    authority.hasher.check_room(asker)
    read_us = authority.now_us()
    async with authority.database.read() as db:
        row = await find_user(db, name)
    await logins.check(authority, row, user["password"], asker)
    assert row is not None
    return AuthResult(row, ("password",), read_us=read_us)


async def token(authority: Service, given: dict[str, Any], attempt: Attempt) -> AuthResult:
    """`{"id": "<token>"}`: the new token never outlives the old one, nor reaches beyond its delegation."""
    del attempt
    presented = given.get("id")
    if not isinstance(presented, str):
        raise bad_request("Expecting to find id in token.")
    verifier = Authenticator(authority.env, authority.keyring, authority.revoked)
    try:
        identity = verifier.verify(presented, limited=True)  # what it makes is limited too
    except Refused:
        raise not_found("token", "the token that was presented") from None
    if identity.trust_id or mfa_rules.SIGNED.intersection(identity.methods):
        raise forbidden("A token of a trust or of a signature cannot be used to get another token.")
    return await of_identity(authority, identity)


async def of_identity(authority: Service, identity: Identity) -> AuthResult:
    """The proof that a token or receipt of ours is. Raises Fault 401."""
    async with authority.database.read() as db:
        row = await find_user(db, Name(id=identity.user_id))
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


async def totp(authority: Service, given: dict[str, Any], attempt: Attempt) -> AuthResult:
    """`{"user": {"id" | "name" + "domain", "passcode"}}`: a second factor, see `authd.login.passcodes`.

    It is looked at when another proof of the same user came with it or before it (a receipt), or when a rule of the user
    says that it is enough by itself.
    """
    user = given.get("user")
    if not isinstance(user, dict) or not isinstance(user.get("passcode"), str):
        raise bad_request("Expecting to find user.passcode in totp.")
    name = name_of(user, "totp.user")
    async with authority.database.read() as db:
        row = await find_user(db, name)
    if row is None or not _second(row, attempt.before):
        raise unauthorized()
    async with authority.database.write() as db:
        found = await credentials.of_user(db, authority.vault, row["id"], "totp")
        secrets = [one["blob"] for one in found]
        fits = await passcodes.take(db, row["id"], secrets, user["passcode"], authority.now_us())
    if not fits:
        raise unauthorized()
    return AuthResult(row, ("totp",))


def _second(user: Row, before: AuthResult | None) -> bool:
    """A passcode of a user would not be their only proof, or may be."""
    if before is not None:
        return bool(before.user["id"] == user["id"])
    return frozenset({"totp"}) in mfa_rules.rules_of(user["options"])


async def application_credential(
    authority: Service, given: dict[str, Any], attempt: Attempt
) -> AuthResult:
    """`{"id" | "name" + "user", "secret"}`."""
    secret = given.get("secret")
    if not isinstance(secret, str):
        raise bad_request("Expecting to find secret in application_credential.")
    if len(secret) > PASSWORD_CHARS_MAX:
        raise unauthorized()
    asker = asker_of(attempt.source, _called(given))
    authority.hasher.check_room(asker)
    read_us = authority.now_us()
    async with authority.database.read() as db:
        credential = await _find_application_credential(db, given)
        row = await find_user(db, Name(id=credential["user_id"])) if credential else None
    fits = await authority.hasher.verify(secret, credential["hash"] if credential else None, asker)
    if credential is None or row is None or not fits:
        raise unauthorized()
    authority.familiar.welcome(asker)
    expires_us = credential["expires_us"]
    if expires_us is not None and authority.now_us() >= expires_us:
        raise unauthorized()
    methods = ("application_credential",)
    return AuthResult(row, methods, expires_us, application_credential=credential, read_us=read_us)


def _called(given: dict[str, Any]) -> str:
    """The application credential as a body calls it. Raises Fault 400."""
    if given.get("id") is not None:
        return name_of(given, "application_credential").id
    if not isinstance(given.get("name"), str):
        raise bad_request("Expecting to find id or name in application_credential.")
    return "/".join((*name_of(given.get("user"), "application_credential.user"), given["name"]))


async def _find_application_credential(db: Connection, given: dict[str, Any]) -> Row | None:
    if given.get("id") is not None:
        name = name_of(given, "application_credential")
        return await rows.by_id(db, APPLICATION_CREDENTIALS, name.id)
    user = await find_user(db, name_of(given.get("user"), "application_credential.user"))
    if user is None:
        return None
    found = await rows.filter_by(
        db, APPLICATION_CREDENTIALS, user_id=user["id"], name=given["name"]
    )
    return found[0] if found else None


METHODS: Mapping[str, Method] = {
    "password": password,
    "token": token,
    "totp": totp,
    "application_credential": application_credential,
}
