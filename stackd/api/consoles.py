"""`console_urls` of servers in outputs. An address opens a console for minutes, to whoever has it: so none is kept, and each is made for who asks."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from core.api.call import ApiRequest
from core.sql.rows import Row
from stackd.resources.base import message_in
from stackd.resources.registry import KINDS, OUTSIDE
from stackd.resources.server import BASE, Server
from stackd.service import Service
from stackd.template.definition import CONSOLES, ResolvedTemplate
from stackd.template.functions import attributes_in

PROTOCOLS = {"novnc": "vnc", "serial": "serial"}


async def with_consoles(
    service: Service, call: ApiRequest, design: ResolvedTemplate, held: list[Row]
) -> list[Row]:
    """The same resources; servers whose consoles an output asks for tell them."""
    values = [one.value for one in design.template.outputs.values()]
    asked = {name for name, attribute in attributes_in(values) if attribute == CONSOLES}
    found = []
    for row in held:
        kind, told = (
            KINDS.get(row["properties"].get("kind") if row["kind"] == OUTSIDE else row["kind"]),
            dict[str, Any](),
        )
        if row["name"] in asked and row["physical_id"] and isinstance(kind, Server):
            told[CONSOLES] = {name: await _url(service, call, row, name) for name in PROTOCOLS}
        found.append({**row, "attributes": {**row["attributes"], **told}})
    return found


async def _url(service: Service, call: ApiRequest, row: Row, name: str) -> str:
    """Or why there is none, as Heat tells it."""
    if call.identity.access_limited:  # only the door that it came through has looked at them
        return "Cannot get console url: credentials with access rules ask the Compute API"
    path = f"{BASE}/servers/{quote(row['physical_id'], safe='')}/remote-consoles"
    body = {"remote_console": {"protocol": PROTOCOLS[name], "type": name}}
    status, answer = await service.apps.ask(call, "POST", path, body, version="compute 2.6")
    if status >= 300:
        return f"Cannot get console url: {message_in(answer)}"
    return str(answer["remote_console"]["url"])
