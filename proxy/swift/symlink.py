"""Swift symlinks: objects that point to another object (Swift API, "Symlinks").

A symlink is an empty object with `swift:symlink` attributes. A static symlink is pinned to its
target's ETag; a dynamic symlink follows the name. Reads follow up to two symlinks, unless
`?symlink=get` selects the symlink itself. PUT, DELETE and POST affect only the symlink.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import NamedTuple

from core.errors import Conflict, NotFound
from core.http.server import Response
from proxy.large_objects import (
    LINK,
    LINK_ACCOUNT,
    LINK_ETAG,
    LINK_SUFFIX,
    MD5_CHARS,
    SLO,
    check_pinned_etag,
    follow_links,
    listed_etag,
    read_permitted,
)
from proxy.swift import draft
from proxy.swift.auth import commit_check, read_authorizer
from proxy.swift.call import Call
from proxy.swift.protocol import condition
from proxy.swift.protocol.errors import HTML, SwiftError
from proxy.swift.protocol.names import check_account_header, check_object, decode, quoted
from proxy.swift.protocol.timestamp import http_date
from proxy.swift.quota import check_quota
from proxy.swift.versioning import version_headers
from store.record import BodyDigest, Draft, ObjectName, StoredObject

TARGET = b"x-symlink-target"
ACCOUNT = b"x-symlink-target-account"
ETAG = b"x-symlink-target-etag"
LINK_BYTES = "swift:symlink-bytes"
LINK_SLO = "swift:symlink-slo"
CONTENT_TYPE = "application/symlink"


class Target(NamedTuple):
    """Target of a new symlink. A non-empty `etag` makes the symlink static."""

    account: str
    where: ObjectName
    etag: str


def target_of(call: Call) -> Target:
    """Parse the symlink target from the headers of a PUT request.

    Raises:
        SwiftError: 412 for a malformed target, or 400 for a self-reference or an invalid ETag.
    """
    container, slash, name = decode(call.header(TARGET) or "").partition("/")
    if not (container and slash and name):
        raise SwiftError(
            412, "X-Symlink-Target header must be of the form <container name>/<object name>"
        )
    account_header = call.header(ACCOUNT)
    account = check_account_header(account_header) if account_header is not None else ""
    where = ObjectName(account or call.account, container, name)
    if where == call.where:
        raise SwiftError(400, "Symlink cannot target itself")
    etag = condition.plain_etag((call.headers.get(ETAG) or b"").decode("latin-1"))
    if any(char in etag for char in ';"\\'):
        raise SwiftError(400, "Bad X-Symlink-Target-Etag format")
    return Target(account, where, etag)


async def put(call: Call) -> Response:
    """Create a symlink from a PUT request with X-Symlink-Target and an empty body."""
    check_object(call.name)
    if call.request.body.length != 0 and await call.request.body.read():
        raise SwiftError(400, "Symlink requests require a zero byte body")
    target = target_of(call)
    link_draft = draft.draft_of(call.headers, call.name, call.now_us)
    content_type = link_draft.content_type if b"content-type" in call.headers else CONTENT_TYPE
    attributes = link_draft.attributes
    attributes[LINK] = f"{target.where.container}/{target.where.name}"
    if target.account:
        attributes[LINK_ACCOUNT] = target.account
    if target.etag:
        target_object = await _verify_pinned_target(call, target)
        attributes[LINK_ETAG] = target.etag
        size = target_object.record.attributes.get(LINK_BYTES) or str(target_object.record.size)
        attributes[LINK_BYTES] = size
        slo_etag = target_object.record.attributes.get(LINK_SLO)
        if SLO in target_object.record.attributes:
            slo_etag = target_object.record.etag[:MD5_CHARS]
        if slo_etag:
            attributes[LINK_SLO] = slo_etag
        if b"content-type" not in call.headers:
            content_type = target_object.record.content_type

    def finish(digest: BodyDigest) -> Draft:
        return Draft(content_type, attributes, link_draft.expires_s, etag=digest.md5 + LINK_SUFFIX)

    await check_quota(call, call.account, call.container, 0)
    check = commit_check(call, call.where, condition.write_check(call.headers))
    stored = await call.store.put_object(call.where, _empty_body(), finish, check=check)
    etag = listed_etag(stored.record.etag)
    modified = http_date(stored.record.modified_us)
    headers = [HTML, ("Etag", etag), ("Last-Modified", modified)]
    return Response(201, headers + version_headers(stored.record))


async def _empty_body() -> AsyncIterator[bytes]:
    yield b""


async def _verify_pinned_target(call: Call, target: Target) -> StoredObject:
    """Return a static symlink's target, which must exist and match the pinned ETag."""
    where = target.where
    location = [("Content-Location", location_of(where))]
    try:
        target_object = await read_permitted(call.store, where, read_authorizer(call))
    except NotFound:
        raise SwiftError(409, "X-Symlink-Target does not exist", headers=location) from None
    try:
        check_pinned_etag(target.etag, target_object)
        if LINK_ETAG in target_object.record.attributes:
            await follow_links(call.store, target_object, permit=read_authorizer(call))
    except Conflict as error:
        raise SwiftError(409, error.message, headers=location) from None
    return target_object


def location_of(where: ObjectName) -> str:
    """Return an object's URL path for the Content-Location and Location headers."""
    return f"/v1/{quoted(where.account)}/{quoted(where.container)}/{quoted(where.name)}"


def link_headers(attributes: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the response headers that describe a symlink for `?symlink=get`."""
    if LINK not in attributes:
        return []
    headers = [("X-Symlink-Target", quoted(attributes[LINK]))]
    if LINK_ACCOUNT in attributes:
        headers.append(("X-Symlink-Target-Account", quoted(attributes[LINK_ACCOUNT])))
    if LINK_ETAG in attributes:
        headers.append(("X-Symlink-Target-Etag", attributes[LINK_ETAG]))
        headers.append(("X-Symlink-Target-Bytes", attributes.get(LINK_BYTES, "0")))
    return headers


async def resolve(call: Call, link: StoredObject) -> StoredObject:
    """Follow a symlink and return the final object.

    Raises:
        SwiftError: 404 or 409, with the symlink's target in Content-Location.
    """
    try:
        return await follow_links(call.store, link, permit=read_authorizer(call))
    except Conflict as error:
        raise SwiftError(409, error.message, headers=_target_location_header(link)) from None
    except NotFound:
        raise SwiftError(404, headers=_target_location_header(link)) from None
    except SwiftError as error:
        raise SwiftError(
            error.status, headers=[*error.headers, *_target_location_header(link)]
        ) from None


def _target_location_header(link: StoredObject) -> list[tuple[str, str]]:
    attributes = link.record.attributes
    container, _, name = attributes[LINK].partition("/")
    account = attributes.get(LINK_ACCOUNT) or link.where.account
    return [("Content-Location", location_of(ObjectName(account, container, name)))]


def redirect(call: Call, attributes: Mapping[str, str]) -> SwiftError:
    """Return the 307 response for a POST that was applied to a symlink.

    It directs the client to the target.
    """
    container, _, name = attributes[LINK].partition("/")
    account = attributes.get(LINK_ACCOUNT) or call.account
    headers = [("Location", location_of(ObjectName(account, container, name)))]
    if LINK_ETAG in attributes:
        headers.append(("X-Symlink-Target-Etag", attributes[LINK_ETAG]))
    text = (
        "The requested POST was applied to a symlink. POST directly to the target to apply "
        "requested metadata."
    )
    return SwiftError(307, text, headers=headers, html=True)
