"""Server `console_urls` for stack outputs.

A console URL grants access to any holder for a few minutes. URLs are therefore never stored, and
are generated for each caller.
"""

from __future__ import annotations

from typing import Any
from urllib.parse import quote, urlsplit

from core.api.call import ApiRequest
from core.api.in_process_client import error_message_of
from ringstack.services.orchestration.resources.nova.server import Server
from ringstack.services.orchestration.resources.nova_api import BASE
from ringstack.services.orchestration.resources.registry import EXTERNAL_TYPE, RESOURCE_TYPES
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template.definition import CONSOLE_URLS, ResolvedTemplate
from ringstack.services.orchestration.template.functions import attributes_in

PROTOCOLS = {"novnc": "vnc", "serial": "serial"}


async def with_console_urls(
    service: Service, call: ApiRequest, resolved: ResolvedTemplate, resource_rows: list[ResourceRow]
) -> list[ResourceRow]:
    """Return the resources, adding console URLs to servers whose outputs use them."""
    values = [output.value for output in resolved.template.outputs.values()]
    requested = {name for name, attribute in attributes_in(values) if attribute == CONSOLE_URLS}
    results: list[ResourceRow] = []
    for row in resource_rows:
        is_external = row["resolved_type"] == EXTERNAL_TYPE
        type_name = row["properties"].get("kind", "") if is_external else row["resolved_type"]
        resource_type, console_attributes = RESOURCE_TYPES.get(type_name), dict[str, Any]()
        if row["name"] in requested and row["physical_id"] and isinstance(resource_type, Server):
            console_attributes[CONSOLE_URLS] = {
                name: await _url(service, call, row, name) for name in PROTOCOLS
            }
        results.append({**row, "attributes": {**row["attributes"], **console_attributes}})
    return results


async def _url(service: Service, call: ApiRequest, row: ResourceRow, name: str) -> str:
    """Return a console URL, or an error message in Heat's format."""
    # Only the endpoint that received the request has checked the access rules.
    if call.identity.access_limited:
        return "Cannot get console url: credentials with access rules must use the Compute API"
    path = f"{BASE}/servers/{quote(str(row['physical_id']), safe='')}/remote-consoles"
    body = {"remote_console": {"protocol": PROTOCOLS[name], "type": name}}
    status, response = await service.apps.request(call, "POST", path, body, version="compute 2.6")
    if status >= 300:
        return f"Cannot get console url: {error_message_of(response)}"
    # The in-process request had no Host header, so the URL names this node's default address.
    url = urlsplit(str(response["remote_console"]["url"]))
    return url._replace(netloc=urlsplit(call.base).netloc).geturl()
