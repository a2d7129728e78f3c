"""Swift account operations: container listing, totals and metadata.

An account exists as soon as a caller may access it. Creating and deleting accounts is left to the
operator (405), as in a Swift cluster without account management.
"""

from __future__ import annotations

from functools import partial

from core.http.server import Response
from proxy.long_computation import compute
from proxy.swift import quota
from proxy.swift.auth import denied
from proxy.swift.call import Call
from proxy.swift.container import no_content
from proxy.swift.protocol import accept, account_acl, listing, metadata
from proxy.swift.protocol.errors import HTML, SwiftError
from proxy.swift.protocol.query import list_query
from proxy.swift.protocol.timestamp import http_date, x_timestamp
from store.record import AccountInfo


async def get(call: Call) -> Response:
    """Handle GET and HEAD, with totals in the headers and containers in the body."""
    content_type = accept.listing_type(call.params, call.header(b"accept"))
    query = list_query(call.params)
    info = await call.store.get_account(call.account)
    headers = account_headers(call, info)
    headers += policy_headers(call, info)
    headers.append(("Content-Type", f"{content_type}; charset=utf-8"))
    if "format" not in call.params:
        headers.append(("Vary", "Accept"))
    if call.method == "HEAD":
        return no_content(headers)
    page = await call.store.list_containers(call.account, query)
    entries = listing.container_entries(page.rows, call.context.policy_name)
    render = partial(listing.render, "account", call.account, entries, content_type)
    is_long = listing.is_slow_to_render(entries, content_type)
    body = await compute(call.env, call.account, render, is_long=is_long)
    return Response(200, headers, body) if body else no_content(headers)


def account_headers(call: Call, info: AccountInfo) -> list[tuple[str, str]]:
    """Return the headers for an account's totals and metadata."""
    record = info.record
    headers = [
        ("X-Account-Container-Count", str(info.container_count)),
        ("X-Account-Object-Count", str(info.object_count)),
        ("X-Account-Bytes-Used", str(info.bytes_used)),
        ("X-Timestamp", x_timestamp(record.created_us)),
        ("X-Put-Timestamp", x_timestamp(record.modified_us)),
        ("Last-Modified", http_date(record.modified_us)),
        ("Accept-Ranges", "bytes"),
    ]
    headers += metadata.meta_headers("account", record.attributes)
    headers += quota.account_headers(record.attributes)
    if call.is_owner:
        if account_acl.ATTRIBUTE in record.attributes:
            access = record.attributes[account_acl.ATTRIBUTE]
            headers.append(("X-Account-Access-Control", access))
        return headers
    return [(n, v) for n, v in headers if not n.lower().startswith("x-account-meta-temp-url-key")]


def policy_headers(call: Call, info: AccountInfo) -> list[tuple[str, str]]:
    """Return the headers for per-policy totals."""
    headers: list[tuple[str, str]] = []
    for policy_id, totals in info.by_policy.items():
        prefix = f"X-Account-Storage-Policy-{call.context.policy_name(policy_id).title()}-"
        names = ("Container-Count", "Object-Count", "Bytes-Used")
        headers += [(prefix + n, str(v)) for n, v in zip(names, totals, strict=True)]
    return headers


async def post(call: Call) -> Response:
    """Handle POST by merging metadata.

    It requires ownership, and setting quotas requires an administrator.
    """
    if not call.is_owner:
        raise denied(call)
    change = metadata.merge_change("account", call.headers)
    if "meta:quota-bytes" in change:
        quota.require_quota_admin(call)
        quota.parse_quota((change["meta:quota-bytes"] or "").encode())
    change.update(quota.account_change(call))
    if account_acl.HEADER in call.headers:
        text = metadata.text_of(call.headers[account_acl.HEADER])
        change[account_acl.ATTRIBUTE] = account_acl.normalize(text) or None
    if change:
        metadata.check_merged(await call.store.account_attributes(call.account), change)
    await call.store.update_account(call.account, change)
    call.context.quotas.invalidate(call.account)
    return Response(204, [HTML])


async def delete(call: Call) -> Response:
    """Reject DELETE, because accounts cannot be deleted through the API."""
    raise not_allowed(call)


async def put(call: Call) -> Response:
    """Reject PUT, because accounts cannot be created through the API."""
    raise not_allowed(call)


def not_allowed(call: Call) -> SwiftError:
    """Return the error for a request to create or delete an account.

    The status is 405 for an administrator, and 401 or 403 for any other caller.
    """
    if not call.is_owner:
        return denied(call)
    if call.identity is None or not call.identity.admin:
        return SwiftError(403)
    return SwiftError(405, headers=[("Allow", "GET, HEAD, POST, OPTIONS")])
