"""Downloading of templates and files that a request names by URL or container.

Each file is fetched once and stored with the stack's files. Only public Internet addresses
(`core.http.ssrf`) and the project's own objects are allowed. Other users may write to both, so
resources built from them never get administrator rights.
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
from ringstack.services.orchestration.containers import Caller, Owner, path_of
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.request_bodies import DefinitionBody
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.template import hot
from ringstack.services.orchestration.template.definition import (
    StackDefinition,
    build_definition,
    check_request,
)
from ringstack.services.orchestration.template.environment import is_template
from ringstack.services.orchestration.template.languages import parse_template

# Limits on the total downloads of one request.
FILES_MAX, BYTES_MAX, TIMEOUT_S = 200, 4 << 20, 30
SCHEMES = ("http://", "https://")


async def fetch_text(service: Service, owner: Owner, url: str) -> str:
    """Return the text at `url`.

    Raises:
        Refused: The text could not be fetched.
        Unavailable: The object store is unavailable.
    """
    if own_url := service.containers.own_url_of(owner, url):
        return await service.containers.fetch_template(owner, own_url)
    content = bytearray()
    try:
        async with asyncio.timeout(TIMEOUT_S), _fetcher(service.allow).open(url) as body:
            async for chunk in body.chunks:
                content += chunk
                if len(content) > hot.TEXT_BYTES_MAX:
                    raise Refused("TooLong", f"the file is larger than {hot.TEXT_BYTES_MAX} bytes")
        return content.decode()
    except (Refused, Unavailable) as error:
        reason = error.message
    except UnicodeError:
        reason = "the file is not valid text"
    except TimeoutError:
        reason = "the request timed out"
    raise TemplateFault(f"Could not fetch remote template {_redacted_url(url)}: {reason}")


@cache  # Cached because it loads all of the system's CA certificates.
def _fetcher(allow: tuple[Network, ...]) -> Fetcher:
    return Fetcher(GuardedClient(allow, ()))


def _redacted_url(url: str) -> str:
    """Return `url` without its query and credentials, which may be secret."""
    scheme, _, rest = url.partition("?")[0].partition("://")
    return f"{scheme}://{rest.rpartition('@')[2]}"[:200]


async def definition_from_request(
    service: Service, owner: Caller, body: DefinitionBody, previous: StackDefinition | None = None
) -> tuple[StackDefinition, bool]:
    """Build a request's stack definition, fetching all files that it references.

    Returns:
        The definition, and whether any file was fetched.

    Raises:
        TemplateFault: The request is invalid or a download failed.
        Unavailable: The object store is unavailable.
    """
    check_request(body)
    fetched: dict[str, str] = {}

    async def fetch(name: str, url: str) -> None:
        fetched[name] = await fetch_text(service, owner, url)
        if len(fetched) > FILES_MAX or sum(map(len, fetched.values())) > BYTES_MAX:
            raise TemplateFault(
                f"the remote files exceed the limit of {FILES_MAX} files or {BYTES_MAX} bytes "
                "in total",
                kind="RequestLimitExceeded",
            )

    request_files, url = body.get("files") or {}, str(body.get("template_url") or "")
    try:
        async with asyncio.timeout(TIMEOUT_S):
            if container := body.get("files_container"):
                container_url = f"{service.containers.url}/{path_of(str(container))}"
                for name in await _list_objects(service, owner, str(container)):
                    await fetch(name, f"{container_url}/{quote(name)}")
            if url and not body.get("template") and url not in request_files and url not in fetched:
                await fetch(url, url)
            full_body = {**body, "files": {**request_files, **fetched}}
            definition = await service.offload(build_definition, full_body, previous)
            while missing := await service.offload(_missing_urls, definition):
                for name in missing:
                    await fetch(name, name)
                files = definition.files | {name: fetched[name] for name in missing}
                definition = msgspec.structs.replace(definition, files=files)
    except TimeoutError:
        raise TemplateFault(
            f"the referenced files could not be fetched within {TIMEOUT_S} s"
        ) from None
    except TemplateFault:
        raise
    except Refused as error:
        raise TemplateFault(error.message) from None
    return definition, bool(fetched)


async def _list_objects(service: Service, owner: Caller, container: str) -> list[str]:
    """Return the object names in a container, excluding folders.

    Raises:
        Refused: The container does not exist.
        Unavailable: The object store is unavailable.
    """
    path = f"{path_of(container)}?format=json&limit={FILES_MAX + 1}"
    reply = await service.containers.request(owner, "GET", path)
    if reply.status >= 300:
        raise TemplateFault(f"there is no container {container[:80]}", "files_container")
    return [entry["name"] for entry in reply.json() or () if not entry["name"].endswith("/")]


def _missing_urls(definition: StackDefinition) -> list[str]:
    """Return the URLs that are used as resource types but missing from `files`.

    Nested templates are searched too.

    Raises:
        TemplateFault: A resource type cannot be resolved.
    """
    registry = msgspec.json.encode(definition.environment.resource_registry).decode()
    texts = (
        registry,
        msgspec.json.encode(definition.template).decode(),
        *definition.files.values(),
    )
    if not any(scheme in text for text in texts for scheme in SCHEMES):
        return []
    pending: list[Any] = [definition.template]
    targets = set[str]()
    while pending:
        for name, resource in _resources(pending.pop()).items():
            for type_name in {resource.type, *_member_types(resource.properties)}:
                target = definition.environment.type_of(name, type_name)
                if is_template(target) and target not in targets:
                    targets.add(target)
                    pending += [definition.files[target]] if target in definition.files else []
    return sorted(url for url in targets - definition.files.keys() if url.startswith(SCHEMES))


def _resources(template: str | Mapping[str, Any]) -> Mapping[str, hot.ResourceDefinition]:
    try:
        return parse_template(
            hot.load_document(template) if isinstance(template, str) else template
        ).resources
    except TemplateFault:  # The error is reported where the template is used.
        return {}


def _member_types(properties: Mapping[str, Any]) -> Iterator[str]:
    """Yield the literal member types of a resource group or chain."""
    for member in (properties.get("resource_def"), properties.get("resource")):
        if isinstance(member, dict) and isinstance(member.get("type"), str):
            yield member["type"]
            if isinstance(member.get("properties"), dict):
                yield from _member_types(member["properties"])
    if isinstance(chain := properties.get("resources"), list):
        yield from (type_name for type_name in chain if isinstance(type_name, str))
