"""Certificates page: the TLS certificates in the project's key manager."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import Refused, RingstackError
from core.http.message import Response
from ringstack.dashboard.pages.balancer.client import Resource, submit
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

ROWS_MAX = 100


async def _call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    reply = await context.call_api(method, f"/key-manager/v1/{path}", body)
    return raise_for_status("The key manager", reply).body


def _path_of(reference: str) -> str:
    """Return the API path of a secret or container, without using the reference's host."""
    collection = "containers" if "/containers/" in reference else "secrets"
    return f"{collection}/{quote(reference.rpartition('/')[2], safe='')}"


async def list_certificates(context: PageRequest) -> list[Resource]:
    """Return the newest certificate containers and binary secrets, each with its `ref`."""
    if not context.session.offers("certificates"):
        return []
    query = f"limit={ROWS_MAX}&sort=created:desc"
    containers, secrets = await asyncio.gather(
        _call_api(context, "GET", f"containers?type=certificate&{query}"),
        _call_api(context, "GET", f"secrets?secret_type=opaque&{query}"),
    )
    return [{**item, "ref": item["container_ref"]} for item in containers["containers"]] + [
        {**item, "ref": item["secret_ref"]}
        for item in secrets["secrets"]
        if item.get("content_types") == {"default": "application/octet-stream"}
    ]


async def certificates(context: PageRequest, message: str = "") -> Response:
    """Render the certificates and the upload form."""
    rows = await list_certificates(context)
    status = 400 if message else 200
    return await show(context, "certificates.html", status, rows=rows, message=message)


async def upload(context: PageRequest) -> Response:
    """Store a PEM chain and its key as two secrets in a certificate container."""
    return await submit(context, _store(context), certificates)


async def _store(context: PageRequest) -> str:
    name, chain, key = (context.field(field).strip() for field in ("name", "chain", "private_key"))
    if "BEGIN CERTIFICATE" not in chain or "PRIVATE KEY" not in key or "ENCRYPTED" in key:
        raise Refused("NotPem", "Select a PEM certificate, and a PEM key without a passphrase.")
    parts: list[Resource] = []
    try:
        for part, kind, text in (
            ("certificate", "certificate", chain),
            ("private_key", "private", key),
        ):
            secret = {"name": f"{name} {part}", "secret_type": kind, "payload": text}
            secret["payload_content_type"] = "text/plain"
            parts.append({"name": part, **await _call_api(context, "POST", "secrets", secret)})
        container = {"name": name, "type": "certificate", "secret_refs": parts}
        await _call_api(context, "POST", "containers", container)
    except RingstackError:
        await _delete_all(context, [part["secret_ref"] for part in parts])
        raise
    return "/certificates"


async def _delete_all(context: PageRequest, references: list[str]) -> None:
    await delete_each(references, lambda ref: _call_api(context, "DELETE", _path_of(ref)))


async def delete(context: PageRequest) -> Response:
    """Delete a secret, or a container with its secrets, after a confirmation."""
    reference = context.field("reference")
    item = await _call_api(context, "GET", _path_of(reference))
    if context.field("sure") != "yes":
        title = f"Delete certificate {item.get('name') or reference} permanently?"
        warning = "All its secrets are deleted. Listeners that use it keep their own copy."
        return await confirm(context, title, warning, "Delete", f"{PREFIX}/certificates")

    async def change() -> str:
        secrets = [part["secret_ref"] for part in item.get("secret_refs", [])]
        await _delete_all(context, [*secrets, reference])
        return "/certificates"

    return await submit(context, change(), certificates)
