"""Swift container operations: create, list, metadata, ACLs and delete.

Unimplemented features that would change a container's behaviour (synchronization) are rejected with
501, instead of being stored and ignored.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial

from core.errors import Conflict, NotFound, Refused
from core.http.server import Response
from proxy.access import container_acl as acl
from proxy.access.container_acl import READ, WRITE
from proxy.access.public_access_block import public_access_block_of
from proxy.long_computation import compute
from proxy.swift import link_listing, quota, versioning
from proxy.swift.call import Call
from proxy.swift.path_listing import list_path
from proxy.swift.protocol import accept, listing, metadata
from proxy.swift.protocol.errors import HTML, SwiftError
from proxy.swift.protocol.names import check_container
from proxy.swift.protocol.query import list_query
from proxy.swift.protocol.timestamp import http_date, x_timestamp
from store.record import ContainerInfo, ListQuery, ObjectPage

# Headers that grant others access to a container (Swift's `swift_owner_headers`).
OWNER_HEADERS = re.compile(rb"x-(remove-)?container-(read|write|meta-temp-url-key(-2)?)$")
UNSUPPORTED_HEADERS = {
    b"x-container-sync-to": "Container synchronisation is not implemented.",
    b"x-container-sync-key": "Container synchronisation is not implemented.",
}


async def get(call: Call) -> Response:
    """Handle GET and HEAD, with statistics in the headers and objects in the body."""
    lists_versions = versioning.LISTING in call.params
    types = (accept.JSON,) if lists_versions else accept.TYPES
    content_type = accept.listing_type(call.params, call.header(b"accept"), types)
    query = list_query(call.params)
    info = await call.store.count_container(call.account, call.container)
    headers = container_headers(call, info)
    headers.append(("Content-Type", f"{content_type}; charset=utf-8"))
    if "format" not in call.params:
        headers.append(("Vary", "Accept"))
    if call.method == "HEAD":
        return no_content(headers)
    if lists_versions:
        return Response(200, headers, await _render_versions(call, query))
    body = await _render_listing(call, query, content_type)
    return Response(200, headers, body) if body else no_content(headers)


async def _render_listing(call: Call, query: ListQuery, content_type: str) -> bytes:
    """Render the listing in one format, cached while the page is unchanged."""
    page = await _page(call, query)
    memo = {} if page.memo is None else page.memo
    cached: bytes | None = memo.get(("swift", content_type))
    if cached is not None:
        return cached
    entries = listing.object_entries(page.rows)
    if content_type == accept.JSON and await link_listing.fill_links(call, entries):
        memo = {}  # Do not cache, because link targets can change independently of the page.
    render = partial(listing.render, "container", call.container, entries, content_type)
    is_long = listing.is_slow_to_render(entries, content_type)
    body = await compute(call.env, call.account, render, is_long=is_long)
    memo["swift", content_type] = body
    return body


async def _render_versions(call: Call, query: ListQuery) -> bytes:
    """List all versions by name, newest first.

    `version_marker` continues within the versions of `marker`.
    """
    if "path" in call.params:
        raise SwiftError(400, "path cannot be used with versions")
    text = call.params.get("version_marker")
    after = None
    if text:
        if not query.marker:
            raise SwiftError(400, "version_marker param requires marker")
        after = versioning.parse_version_id(text, "invalid version_marker param")
    if not query.limit:
        return b"[]"
    page = await call.store.list_versions(call.account, call.container, query, after=after)
    return versioning.render(page.rows)


def no_content(headers: list[tuple[str, str]]) -> Response:
    """Return a 204 for a HEAD or an empty text listing.

    As in Swift, the response has `Content-Length: 0`, although RFC 9110 forbids that header in a
    204.
    """
    return Response(204, [*headers, ("Content-Length", "0")])


async def _page(call: Call, query: ListQuery) -> ObjectPage:
    if "path" in call.params:
        rows = await list_path(call, call.params["path"], query)
        return ObjectPage(rows, truncated=False)
    return await call.store.list_objects(call.account, call.container, query)


def container_headers(call: Call, info: ContainerInfo) -> list[tuple[str, str]]:
    """Return the statistics, policy and metadata headers.

    Only the owner receives ACLs and secrets.
    """
    record = info.record
    headers = [
        ("X-Container-Object-Count", str(info.object_count)),
        ("X-Container-Bytes-Used", str(info.bytes_used)),
        ("X-Timestamp", x_timestamp(record.created_us)),
        ("X-Put-Timestamp", x_timestamp(record.modified_us)),
        ("Last-Modified", http_date(record.modified_us)),
        ("X-Storage-Policy", call.context.policy_name(record.policy)),
        ("Accept-Ranges", "bytes"),
    ]
    headers += metadata.meta_headers("container", record.attributes)
    headers += versioning.container_headers(record.attributes)
    if not call.is_owner:
        secret = "x-container-meta-temp-url-key"  # noqa: S105 - a header's name
        return [(n, v) for n, v in headers if not n.lower().startswith(secret)]
    for name, key in (("X-Container-Read", READ), ("X-Container-Write", WRITE)):
        if key in record.attributes:
            headers.append((name, record.attributes[key]))
    return headers


def permitted_headers(call: Call) -> Mapping[bytes, bytes]:
    """Return the request headers that the caller may apply to the container.

    Owner-only headers, such as ACLs, are dropped unless the caller owns the account or may change
    access. Write access alone must not allow granting access to others. As in Swift, dropping a
    header is not an error.
    """
    if call.is_owner or call.may_change_access:
        return call.headers
    return {name: value for name, value in call.headers.items() if not OWNER_HEADERS.match(name)}


def change_of(headers: Mapping[bytes, bytes]) -> dict[str, str | None]:
    """Return the attribute change for a container PUT or POST.

    Raise SwiftError 400 or 501 for invalid or unsupported headers.
    """
    for name, message in UNSUPPORTED_HEADERS.items():
        if headers.get(name):
            raise SwiftError(501, message)
    change = metadata.merge_change("container", headers)
    quota.parse_quota(headers.get(b"x-container-meta-quota-bytes", b""))
    quota.parse_quota(headers.get(b"x-container-meta-quota-count", b""), "Invalid count quota.")
    for name, key in ((b"x-container-read", READ), (b"x-container-write", WRITE)):
        removal = name.replace(b"x-", b"x-remove-", 1)
        if name in headers:
            try:
                cleaned = acl.normalize(metadata.text_of(headers[name]), write=key == WRITE)
            except ValueError as error:
                raise SwiftError(400, str(error), html=True) from None
            change[key] = cleaned or None
        elif removal in headers:
            change[key] = None
    return change | versioning.change_of(headers)


async def put(call: Call) -> Response:
    """Handle PUT: create (201) or update (202). `If-None-Match: *` allows only creation."""
    check_container(call.container)
    change = change_of(permitted_headers(call))
    if change:
        try:
            await _check_merged(call, change)
        except NotFound:
            versioning.validate_change(change, {})
    policy = call.header(b"x-storage-policy")
    try:
        new = await call.store.create_container(
            call.account,
            call.container,
            policy=policy or None,
            change=change,
            only_new=call.header(b"if-none-match") == "*",
        )
    except Conflict as error:
        if error.code == "ContainerExists":
            raise SwiftError(412) from None
        record = await call.store.get_container(call.account, call.container)
        existing = call.context.policy_name(record.policy)
        raise SwiftError(
            409,
            f"Storage Policy specified does not match the existing one {existing!r}",
            html=True,
        ) from None
    except Refused as error:
        if error.code != "NoSuchPolicy":
            raise
        raise SwiftError(400, f"Invalid X-Storage-Policy '{policy}'") from None
    call.context.quotas.invalidate(call.account, call.container)
    return Response(201 if new else 202, [HTML])


async def post(call: Call) -> Response:
    """Handle POST by merging metadata."""
    change = change_of(permitted_headers(call))
    await _check_merged(call, change)
    await call.store.update_container(call.account, call.container, change)
    call.context.quotas.invalidate(call.account, call.container)
    return Response(204, [HTML])


async def _check_merged(call: Call, change: dict[str, str | None]) -> None:
    """Reject a change that exceeds metadata limits or sets a blocked public ACL.

    Raise NotFound if the container is missing.
    """
    attributes = (await call.store.get_container(call.account, call.container)).attributes
    metadata.check_merged(attributes, change)
    versioning.validate_change(change, attributes)
    if public_access_block_of(attributes).block_acls and any(
        acl.is_public(change.get(key) or "") for key in (READ, WRITE)
    ):
        raise SwiftError(403, "The container's public access block does not allow public ACLs.")


async def delete(call: Call) -> Response:
    """Handle DELETE of an empty container."""
    await call.store.delete_container(call.account, call.container)
    return Response(204, [HTML])
