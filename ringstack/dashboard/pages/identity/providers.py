"""Federation pages: identity providers, their protocols and attribute mappings."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.identity.client import IdentityClient, identity_client, is_forbidden
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, page_message

API_PATH = "/OS-FEDERATION"
PLURAL = {"provider": "identity_providers", "mapping": "mappings"}
PROTOCOL = "openid"
FIELDS = ("name", "issuer", "claim", "groups")
CLAIMS = {  # OpenID Connect claims that can serve as the user name.
    "preferred_username": "User name",
    "email": "Email address",
    "sub": "Subject ID",
}


def path_of(kind: str, name: str) -> str:
    """Return the Identity API path of a provider or mapping."""
    return f"{API_PATH}/{PLURAL[kind]}/{quote(name, safe='')}"


async def providers(context: PageRequest, message: str = "") -> Response:
    """Render all providers and mappings, or a notice if access is denied."""
    identity = await identity_client(context)
    try:
        listing, mappings = await asyncio.gather(
            *(identity.request("GET", f"{API_PATH}/{plural}") for plural in PLURAL.values())
        )
    except Refused as error:
        if not is_forbidden(error):
            raise
        return await show(context, "providers.html", 400 if message else 200, is_open=False)
    return await show(
        context,
        "providers.html",
        400 if message else 200,
        is_open=True,
        rows=listing["identity_providers"],
        mappings=mappings["mappings"],
        claims=CLAIMS,
        message=message,
        form={name: context.field(name) for name in FIELDS},
    )


def rules_of(claim: str, groups: list[str], domain_id: str) -> list[dict[str, Any]]:
    """Return federation mapping rules that take the user name from the claim `claim`.

    The user becomes a member of each group that is both in `groups` and in the provider's `groups`
    claim.
    """
    member = {"groups": "{0}", "domain": {"id": domain_id}}
    return [
        {"local": [{"user": {"name": "{0}"}}], "remote": [{"type": claim}]},
        {"local": [member], "remote": [{"type": "groups", "whitelist": groups}]},
    ]


async def create_provider(context: PageRequest) -> Response:
    """Create a provider with its protocol and mapping.

    If any step is rejected, the earlier ones are undone and the error is shown next to the form.
    """
    identity, name = await identity_client(context), context.field("name").strip()
    groups = [
        group_name.strip()
        for group_name in context.field("groups").split(",")
        if group_name.strip()
    ]
    rules = rules_of(context.field("claim"), groups, context.session.domain_id)
    provider_path, mapping = path_of("provider", name), path_of("mapping", name)
    bodies_by_path = {
        mapping: {"mapping": {"rules": rules}},
        provider_path: {
            "identity_provider": {"enabled": True, "remote_ids": [context.field("issuer").strip()]}
        },
        f"{provider_path}/protocols/{PROTOCOL}": {"protocol": {"mapping_id": name}},
    }
    created_paths: list[str] = []
    try:
        for path, body in bodies_by_path.items():
            await identity.request("PUT", path, body)
            created_paths.append(path)
    except Refused as error:
        await delete_each(created_paths[::-1], lambda path: identity.request("DELETE", path))
        return await providers(context, page_message(error))
    return login.redirect(page_url("provider", name))


def page_url(kind: str, name: str) -> str:
    """Return the URL of a provider's or mapping's page."""
    return f"{PREFIX}/{kind}/{quote(name, safe='')}"


async def provider(context: PageRequest, message: str = "") -> Response:
    """Render a provider's status, protocols and required server-side configuration."""
    identity, name = await identity_client(context), context.path_params["provider"]
    provider_path = path_of("provider", name)
    body, protocols, mappings = await asyncio.gather(
        *(
            identity.request("GET", path)
            for path in (provider_path, f"{provider_path}/protocols", f"{API_PATH}/mappings")
        )
    )
    return await show(
        context,
        "provider.html",
        400 if message else 200,
        provider=body["identity_provider"],
        protocols=protocols["protocols"],
        mappings=mappings["mappings"],
        resource_url=page_url("provider", name),
        message=message,
    )


async def change_provider(context: PageRequest) -> Response:
    """Enable or disable a provider, or add, change or remove one of its protocols."""
    identity, name = await identity_client(context), context.path_params["provider"]
    provider_path, action = path_of("provider", name), context.path_params["action"]
    protocol = f"{provider_path}/protocols/{quote(context.field('protocol').strip(), safe='')}"
    mapping = {"protocol": {"mapping_id": context.field("mapping")}}
    calls_by_action: dict[str, tuple[str, str, Any]] = {
        "open": ("PATCH", provider_path, {"identity_provider": {"enabled": True}}),
        "close": ("PATCH", provider_path, {"identity_provider": {"enabled": False}}),
        "add": ("PUT", protocol, mapping),
        "change": ("PATCH", protocol, mapping),
        "remove": ("DELETE", protocol, None),
    }
    if action not in calls_by_action:
        raise Refused("BadAction", "Unknown action.")
    return await _call_or_show_error(context, identity, "provider", *calls_by_action[action])


async def mapping(context: PageRequest, message: str = "") -> Response:
    """Render the editor for a mapping's rules."""
    identity, name = await identity_client(context), context.path_params["mapping"]
    mapping_info = (await identity.request("GET", path_of("mapping", name)))["mapping"]
    rules = msgspec.json.format(msgspec.json.encode(mapping_info["rules"]), indent=2).decode()
    return await show(
        context,
        "mapping.html",
        400 if message else 200,
        name=mapping_info["id"],
        rules=context.field("rules") or rules,
        resource_url=page_url("mapping", name),
        message=message,
    )


async def change_mapping(context: PageRequest) -> Response:
    """Replace a mapping's rules. The new rules apply from the next login."""
    try:
        rules = msgspec.json.decode(context.field("rules"))
    except DECODE_ERRORS as error:
        return await mapping(context, f"Invalid JSON: {error}")
    path = path_of("mapping", context.path_params["mapping"])
    body = {"mapping": {"rules": rules}}
    return await _call_or_show_error(
        context, await identity_client(context), "mapping", "PATCH", path, body
    )


async def create_mapping(context: PageRequest) -> Response:
    """Create a starter mapping that names users by their `sub` claim."""
    name = context.field("name").strip()
    body = {"mapping": {"rules": rules_of("sub", [], context.session.domain_id)[:1]}}
    try:
        await (await identity_client(context)).request("PUT", path_of("mapping", name), body)
    except Refused as error:
        return await providers(context, page_message(error))
    return login.redirect(page_url("mapping", name))


async def _call_or_show_error(
    context: PageRequest, identity: IdentityClient, kind: str, method: str, path: str, body: Any
) -> Response:
    """Call the Identity API, then redirect to the provider's or mapping's page.

    If the API rejects the call, render that page with the error message instead.
    """
    try:
        await identity.request(method, path, body)
    except Refused as error:
        return await (provider if kind == "provider" else mapping)(context, page_message(error))
    return login.redirect(page_url(kind, context.path_params[kind]))


async def delete(context: PageRequest) -> Response:
    """Delete the selected providers or mappings after a confirmation."""
    kind = context.field("kind")
    if kind not in PLURAL:
        raise Refused("BadKind", "Only identity providers and mappings can be deleted here.")
    selected = context.form.get(kind, [])
    if selected and context.field("sure") != "yes":
        items = [(name, name) for name in selected]
        return await show(
            context, "confirm-delete.html", kind=kind, items=items, plural="providers"
        )
    identity = await identity_client(context)
    await delete_each(selected, lambda name: identity.request("DELETE", path_of(kind, name)))
    return login.redirect(f"{PREFIX}/providers")
