"""Pages of who else says who somebody is: identity providers, the protocols they speak, and the mappings that make users here of what they say."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

import msgspec

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.identity.client import Directory, directory_of, is_forbidden
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each

TOP = "/OS-FEDERATION"
PLURAL = {"provider": "identity_providers", "mapping": "mappings"}
PROTOCOL = "openid"
FIELDS = ("name", "issuer", "claim", "groups")
CLAIMS = {  # of OpenID Connect, to name people by
    "preferred_username": "the name they log in with there",
    "email": "their e-mail address",
    "sub": "the provider's own id for them",
}


def path_of(kind: str, name: str) -> str:
    """Where the identity service has a provider or a mapping. Pure."""
    return f"{TOP}/{PLURAL[kind]}/{quote(name, safe='')}"


async def providers(visit: PageRequest, message: str = "") -> Response:
    """All of them, and all mappings; who may not see them is told who does."""
    directory = await directory_of(visit)
    try:
        found, mappings = await asyncio.gather(
            *(directory.ask("GET", f"{TOP}/{plural}") for plural in PLURAL.values())
        )
    except Refused as error:
        if not is_forbidden(error):
            raise
        return await show(visit, "providers.html", 400 if message else 200, is_open=False)
    return await show(
        visit,
        "providers.html",
        400 if message else 200,
        is_open=True,
        rows=found["identity_providers"],
        mappings=mappings["mappings"],
        claims=CLAIMS,
        message=message,
        form={name: visit.field(name) for name in FIELDS},
    )


def rules_of(claim: str, groups: list[str], domain_id: str) -> list[dict[str, Any]]:
    """People have the name that a claim says, and are in those of these groups that the provider has them in. Pure."""
    member = {"groups": "{0}", "domain": {"id": domain_id}}
    return [
        {"local": [{"user": {"name": "{0}"}}], "remote": [{"type": claim}]},
        {"local": [member], "remote": [{"type": "groups", "whitelist": groups}]},
    ]


async def make_provider(visit: PageRequest) -> Response:
    """A provider with a protocol and a mapping, all three or none; what is refused is said beside the form."""
    directory, name = await directory_of(visit), visit.field("name").strip()
    groups = [one.strip() for one in visit.field("groups").split(",") if one.strip()]
    rules = rules_of(visit.field("claim"), groups, visit.session.domain_id)
    own, mapping = path_of("provider", name), path_of("mapping", name)
    wanted = {
        mapping: {"mapping": {"rules": rules}},
        own: {
            "identity_provider": {"enabled": True, "remote_ids": [visit.field("issuer").strip()]}
        },
        f"{own}/protocols/{PROTOCOL}": {"protocol": {"mapping_id": name}},
    }
    made: list[str] = []
    try:
        for path, body in wanted.items():
            await directory.ask("PUT", path, body)
            made.append(path)
    except Refused as error:
        await delete_each(made[::-1], lambda path: directory.ask("DELETE", path))
        if error.code == "LogIn":
            raise
        return await providers(visit, error.message)
    return login.led(page_of("provider", name))


def page_of(kind: str, name: str) -> str:
    """The page of a provider or a mapping."""
    return f"{PREFIX}/{kind}/{quote(name, safe='')}"


async def provider(visit: PageRequest, message: str = "") -> Response:
    """One provider: whether it counts, how it speaks, and what the cloud's own machine must know of it."""
    directory, name = await directory_of(visit), visit.place["provider"]
    own = path_of("provider", name)
    found, protocols, mappings = await asyncio.gather(
        *(directory.ask("GET", path) for path in (own, f"{own}/protocols", f"{TOP}/mappings"))
    )
    return await show(
        visit,
        "provider.html",
        400 if message else 200,
        provider=found["identity_provider"],
        protocols=protocols["protocols"],
        mappings=mappings["mappings"],
        place=page_of("provider", name),
        message=message,
    )


async def change_provider(visit: PageRequest) -> Response:
    """Let its people in or keep them out, and have it speak a protocol or no more."""
    directory, name = await directory_of(visit), visit.place["provider"]
    own, action = path_of("provider", name), visit.place["action"]
    protocol = f"{own}/protocols/{quote(visit.field('protocol').strip(), safe='')}"
    mapping = {"protocol": {"mapping_id": visit.field("mapping")}}
    known: dict[str, tuple[str, str, Any]] = {
        "open": ("PATCH", own, {"identity_provider": {"enabled": True}}),
        "close": ("PATCH", own, {"identity_provider": {"enabled": False}}),
        "add": ("PUT", protocol, mapping),
        "change": ("PATCH", protocol, mapping),
        "remove": ("DELETE", protocol, None),
    }
    if action not in known:
        raise Refused("BadAction", "There is no such action.")
    return await _changed(visit, directory, "provider", *known[action])


async def mapping(visit: PageRequest, message: str = "") -> Response:
    """The rules of a mapping, to be written anew."""
    directory, name = await directory_of(visit), visit.place["mapping"]
    found = (await directory.ask("GET", path_of("mapping", name)))["mapping"]
    rules = msgspec.json.format(msgspec.json.encode(found["rules"]), indent=2).decode()
    return await show(
        visit,
        "mapping.html",
        400 if message else 200,
        name=found["id"],
        rules=visit.field("rules") or rules,
        place=page_of("mapping", name),
        message=message,
    )


async def change_mapping(visit: PageRequest) -> Response:
    """Other rules: they count from the next log-in on."""
    try:
        rules = msgspec.json.decode(visit.field("rules"))
    except msgspec.MsgspecError as error:
        return await mapping(visit, f"That is no JSON: {error}")
    path = path_of("mapping", visit.place["mapping"])
    body = {"mapping": {"rules": rules}}
    return await _changed(visit, await directory_of(visit), "mapping", "PATCH", path, body)


async def make_mapping(visit: PageRequest) -> Response:
    """A mapping that knows people by their ids, to be written on."""
    name = visit.field("name").strip()
    body = {"mapping": {"rules": rules_of("sub", [], visit.session.domain_id)[:1]}}
    try:
        await (await directory_of(visit)).ask("PUT", path_of("mapping", name), body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await providers(visit, error.message)
    return login.led(page_of("mapping", name))


async def _changed(
    visit: PageRequest, directory: Directory, kind: str, method: str, path: str, body: Any
) -> Response:
    """Do it and show the page again; what is refused is said there."""
    try:
        await directory.ask(method, path, body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await (provider if kind == "provider" else mapping)(visit, error.message)
    return login.led(page_of(kind, visit.place[kind]))


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then delete providers or mappings."""
    kind = visit.field("kind")
    if kind not in PLURAL:
        raise Refused("BadKind", "Providers and mappings are deleted here.")
    chosen = visit.form.get(kind, [])
    if chosen and visit.field("sure") != "yes":
        items = [(one, one) for one in chosen]
        return await show(visit, "sure.html", kind=kind, items=items, plural="providers")
    directory = await directory_of(visit)
    await delete_each(chosen, lambda one: directory.ask("DELETE", path_of(kind, one)))
    return login.led(f"{PREFIX}/providers")
