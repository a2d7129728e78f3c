"""Lookup of the resources that alarms watch: the form's choices, and the names in sentences."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Sequence
from typing import Any
from urllib.parse import quote

from core.errors import NotFound, RingstackError
from core.telemetry.alarm_query import Rule, name_search, names_of_resources, referenced_ids
from ringstack.dashboard.pages.telemetry.alarm_metrics import Target
from ringstack.dashboard.request_context import PageRequest, raise_for_status

LIMIT = 1000


async def _get(context: PageRequest, service: str, path: str) -> Any:
    headers = {"OpenStack-API-Version": "volume 3.60"} if path.startswith("/volume") else {}
    return raise_for_status(service, await context.call_api("GET", path, headers=headers)).body


def _volume_target(volume: dict[str, Any]) -> Target:
    disks = [
        f"{attachment['server_id']}-{attachment['device'].removeprefix('/dev/')}"
        for attachment in volume["attachments"]
        if attachment["server_id"] and attachment["device"]
    ]
    return Target(
        volume["name"] or f"volume {volume['id'][:8]}", volume["id"], min(disks, default="")
    )


async def _targets(context: PageRequest, kind: str, only: str = "") -> dict[str, Target]:
    project_id, suffix = context.session.project_id, f"/{quote(only, safe='')}"
    if kind == "bucket":
        query = {"format": "json", "limit": str(LIMIT), "prefix": only}
        names = [row["name"] for row in (await context.objects("GET", query=query)).body or ()]
        return {name: Target(name, f"{project_id}_{name}") for name in names}
    if kind == "volume":
        path = f"/volume/v3/{project_id}/volumes{suffix if only else f'/detail?limit={LIMIT}'}"
        body = await _get(context, "The block storage service", path)
        volumes = [body["volume"]] if only else body["volumes"]
        return {volume["id"]: _volume_target(volume) for volume in volumes}
    path = f"/compute/v2.1/servers{suffix if only else f'?limit={LIMIT}'}"
    body = await _get(context, "The compute service", path)
    servers = [body["server"]] if only else body["servers"]
    return {server["id"]: Target(server["name"], server["id"]) for server in servers}


async def list_targets(context: PageRequest, kind: str, selected: str = "") -> dict[str, Target]:
    """Return up to `LIMIT` servers, volumes or buckets, and `selected` if it exists."""
    if not context.session.offers(f"{kind}s"):
        return {}
    targets = await _targets(context, kind)
    if len(targets) >= LIMIT and selected and selected not in targets:
        try:
            targets |= await _targets(context, kind, selected)
        except NotFound:
            return targets
    return targets


async def _target_names(context: PageRequest, kind: str) -> dict[str, str]:
    targets = (await list_targets(context, kind)).values()
    return {key: target.name for target in targets for key in (target.resource, target.disk) if key}


async def _stack_names(context: PageRequest) -> dict[str, str]:
    path = f"/orchestration/v1/{context.session.project_id}/stacks?limit={LIMIT}"
    stacks = (await _get(context, "The orchestration service", path))["stacks"]
    return {stack["id"]: stack["stack_name"] for stack in stacks}


async def _metered_names(context: PageRequest, ids: set[str]) -> dict[str, str]:
    reply = raise_for_status("The telemetry service", await context.call_api(*name_search(ids)))
    return names_of_resources(reply.body)


async def _or_empty(lookup: Awaitable[dict[str, str]]) -> dict[str, str]:
    """Tolerate a failed service, because alarms matter most during an outage."""
    try:
        return await lookup
    except RingstackError:
        return {}


async def resource_names(context: PageRequest, rules: Sequence[Rule]) -> dict[str, str]:
    """Return the names for `alarm_text.sentence`. Only the services that the rules need are called.

    The Metric API supplies the remaining names, such as those of deleted resources.
    """
    ids, text = {name for rule in rules for name in referenced_ids(rule)}, json.dumps(rules)
    if not ids:
        return {}
    lookups = []
    if "instance" in text:
        lookups.append(_target_names(context, "server"))
    if "volume" in text or "instance_disk" in text:
        lookups.append(_target_names(context, "volume"))
    if "server_group" in text and context.session.offers("stacks"):
        lookups.append(_stack_names(context))
    names: dict[str, str] = {}
    for service_names in await asyncio.gather(*map(_or_empty, lookups)):
        names |= service_names
    if unknown := ids - names.keys():
        names |= await _or_empty(_metered_names(context, unknown))
    return names
