"""Templates and files that a request only names: by an address, or by a container of its project.

They are fetched once, and kept among the stack's files. Only what is public on the Internet is asked (`core.http.ssrf`), and the project's
own objects. Others may write both, so what is made of them has no administrator's rights.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any
from urllib.parse import quote

import msgspec

from core.errors import Refused, Unavailable
from core.http.download import Fetcher
from core.http.external_client import GuardedClient
from core.http.ssrf import Network
from core.sql.rows import Row
from stackd.containers import path_of
from stackd.fault import TemplateFault
from stackd.service import Service
from stackd.template.definition import StackDefinition, received
from stackd.template.environment import is_template
from stackd.template.hot import TEXT_BYTES_MAX, Definition, loaded
from stackd.template.languages import parsed

FILES_MAX, BYTES_MAX, TIME_S = 200, 4 << 20, 30  # of all that is fetched for one request
SCHEMES = ("http://", "https://")


async def text_at(service: Service, whose: Row, url: str) -> str:
    """What is at an address; `whose` has the ids of a project and a user. Raises Refused, and Unavailable of the object store."""
    if url.startswith(f"{service.containers.url}/"):
        own = f"{service.containers.url}/v1/AUTH_{whose['project_id']}"
        return await service.containers.text(whose, url.replace(own, service.containers.url, 1))
    found = bytearray()
    try:
        async with asyncio.timeout(TIME_S), _fetcher(service.allow).open(url) as body:
            async for chunk in body.chunks:
                found += chunk
                if len(found) > TEXT_BYTES_MAX:
                    raise Refused("TooLong", f"it is longer than {TEXT_BYTES_MAX} bytes")
        return found.decode()
    except (Refused, Unavailable) as error:
        why = error.message
    except (TimeoutError, UnicodeError) as error:
        why = "it is no text" if isinstance(error, UnicodeError) else "it takes too long"
    raise TemplateFault(f"Could not fetch remote template {_shown(url)}: {why}")


@cache  # it reads all certificates of the machine
def _fetcher(allow: tuple[Network, ...]) -> Fetcher:
    return Fetcher(GuardedClient(allow, ()))


def _shown(url: str) -> str:
    """Without a query or a password, which may be secrets."""
    scheme, _, rest = url.partition("?")[0].partition("://")
    return f"{scheme}://{rest.rpartition('@')[2]}"[:200]


async def asked_for(
    service: Service, whose: Row, body: Row, former: StackDefinition | None = None
) -> tuple[StackDefinition, bool]:
    """What a request asks for, with all that it names; and whether anything was fetched. Raises TemplateFault, Unavailable."""
    fetched: dict[str, str] = {}

    async def fetch(name: str, url: str) -> None:
        fetched[name] = await text_at(service, whose, url)
        if len(fetched) > FILES_MAX or sum(map(len, fetched.values())) > BYTES_MAX:
            raise TemplateFault(
                f"at most {FILES_MAX} files of {BYTES_MAX} bytes are fetched",
                kind="RequestLimitExceeded",
            )

    given, url = body.get("files") or {}, str(body.get("template_url") or "")
    try:
        async with asyncio.timeout(TIME_S):
            if container := body.get("files_container"):
                top = f"{service.containers.url}/{path_of(str(container))}"
                for name in await _objects(service, whose, str(container)):
                    await fetch(name, f"{top}/{quote(name)}")
            if url and not body.get("template") and url not in given and url not in fetched:
                await fetch(url, url)
            whole = {**body, "files": {**given, **fetched}}
            wanted = await service.offload(received, whole, former)
            while missing := await service.offload(_missing, wanted):
                for name in missing:
                    await fetch(name, name)
                files = wanted.files | {name: fetched[name] for name in missing}
                wanted = msgspec.structs.replace(wanted, files=files)
    except TimeoutError:
        raise TemplateFault(f"its files were not fetched within {TIME_S} s") from None
    except TemplateFault:
        raise
    except Refused as error:
        raise TemplateFault(error.message) from None
    return wanted, bool(fetched)


async def _objects(service: Service, whose: Row, container: str) -> list[str]:
    """Names of those in a container, without its folders. Raises Refused, Unavailable."""
    path = f"{path_of(container)}?format=json&limit={FILES_MAX + 1}"
    reply = await service.containers.ask(whose, "GET", path)
    if reply.status >= 300:
        raise TemplateFault(f"there is no container {container[:80]}", "files_container")
    return [one["name"] for one in reply.json() or () if not one["name"].endswith("/")]


def _missing(wanted: StackDefinition) -> list[str]:
    """Addresses that stand for types, in a template and in those within it, and are not among its files. Raises TemplateFault."""
    registry = msgspec.json.encode(wanted.environment.resource_registry).decode()
    texts = (registry, msgspec.json.encode(wanted.template).decode(), *wanted.files.values())
    if not any(scheme in text for text in texts for scheme in SCHEMES):
        return []
    waiting: list[Any] = [wanted.template]
    seen = set[str]()
    while waiting:
        for name, one in _resources(waiting.pop()).items():
            for kind in {one.type, *_members(one.properties)}:
                target = wanted.environment.type_of(name, kind)
                if is_template(target) and target not in seen:
                    seen.add(target)
                    waiting += [wanted.files[target]] if target in wanted.files else []
    return sorted(one for one in seen - wanted.files.keys() if one.startswith(SCHEMES))


def _resources(template: str | Mapping[str, Any]) -> Mapping[str, Definition]:
    try:
        return parsed(loaded(template) if isinstance(template, str) else template).resources
    except TemplateFault:  # it is refused where it is used
        return {}


def _members(properties: Mapping[str, Any]) -> Iterator[str]:
    """Types of what is in a group or a chain, where they are written out."""
    for one in (properties.get("resource_def"), properties.get("resource")):
        if isinstance(one, dict) and isinstance(one.get("type"), str):
            yield one["type"]
            if isinstance(one.get("properties"), dict):
                yield from _members(one["properties"])
    if isinstance(chain := properties.get("resources"), list):
        yield from (one for one in chain if isinstance(one, str))
