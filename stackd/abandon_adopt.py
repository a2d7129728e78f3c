"""Stacks handed over: told with all that they stand for, given up without anything being removed, and taken up elsewhere."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import admin_rights
from stackd.db import exports, stacks
from stackd.fault import TemplateFault
from stackd.restore import HELD
from stackd.service import Service
from stackd.template.hot import loaded, measure, section

PARTS = ("template", "environment", "files")
NO_RESOURCE_ID = "Resource ID was not provided."  # Heat's message.
# Heat exports a nested stack without a `resource_id`. This stands in until the stack is adopted.
NESTED_STACK = "(nested stack)"


async def told(db: Connection, row: Row) -> Row:
    """A stack as Heat's `abandon` and `export` tell it; stacks within it are among its resources."""
    inner = await rows.filter_in(db, stacks.TABLE, "owner_id", [row["id"]], "created_us")
    within = {one["id"]: one for one in inner if not one["deleted_us"]}
    resources: Row = {}
    for one in await stacks.resources_of(db, row["id"]):
        if one["replaced"]:
            continue
        resources[one["name"]] = {
            **{name: one[name] for name in ("name", "type", "action", "status", "metadata")},
            "resource_id": one["physical_id"],
            "resource_data": one["data"],
        }
        if one["physical_id"] in within:
            more = await told(db, within[one["physical_id"]])
            resources[one["name"]]["resources"] = more["resources"]
    return {
        **{name: row[name] for name in ("name", "id", "action", "status", "project_id", "tags")},
        **{name: row["wanted"][name] for name in PARTS},
        "stack_user_project_id": row["project_id"],
        "resources": resources,
    }


async def give_up(db: Connection, service: Service, row: Row) -> None:
    """Forget a stack and those within it; what they stand for stays."""
    tree = await rows.filter_in(db, stacks.TABLE, "owner_id", [row["id"]], "created_us")
    for one in tree:
        if not one["deleted_us"]:
            await give_up(db, service, one)
    await rows.delete(db, stacks.RESOURCES, stacks.RESOURCES.c.stack_id == row["id"])
    await exports.remove(db, row["id"])
    gone = {"action": stacks.DELETE, "status": stacks.COMPLETE, "deleted_us": service.now_us()}
    await stacks.change(db, service, row, **gone, reason="Stack was abandoned")


def received(body: Mapping[str, Any]) -> tuple[Row, Row]:
    """A request with the template and all of a stack that it takes up, and that stack's resources. Raises TemplateFault."""
    given = body.get("adopt_stack_data")
    if not given:
        return dict(body), {}
    try:  # with all its files it may be longer than a template
        data = msgspec.json.decode(given) if isinstance(given, str) else given
    except msgspec.MsgspecError:
        data = loaded(given, "adopt_stack_data")
    data = section(data, "adopt_stack_data")
    if not data.get("template"):
        raise TemplateFault("adopt_stack_data has no template")
    resources = section(data.get("resources"), "adopt_stack_data.resources")
    measure(resources, "adopt_stack_data")
    for name, one in resources.items():
        section(section(one, name).get("resource_data"), f"{name}.resource_data")
    return {**body, **{name: data[name] for name in PARTS if data.get(name)}}, resources


async def adopt(db: Connection, service: Service, stack: Row, resources: Row) -> None:
    """Write down what a new stack is to find, before anybody looks at it. Snapshots stay with the stack that they are of."""
    now_us = service.now_us()
    held = [
        {
            "id": service.new_id(),
            "stack_id": stack["id"],
            "name": str(name)[:255],
            "type": str(one.get("type"))[:255],
            "kind": "OS::Heat::None",
            "physical_id": str(one.get("resource_id") or NESTED_STACK)[:255],
            "action": stacks.INIT,
            "status": stacks.COMPLETE,
            "reason": "",
            "revision": 0,
            "replaced": False,
            "deletion_policy": "Retain",  # until it has been found
            "properties": {},
            "attributes": {},
            "metadata": {},
            "needs": [],
            "data": {
                **_own_data(one, name),
                **({"within": one["resources"]} if one.get("resources") else {}),
                admin_rights.LENT: not stack["wanted"].get("admins"),
            },
            "created_us": now_us,
            "updated_us": now_us,
        }
        for name, one in resources.items()
        if section(one, str(name)).get("resource_id") or "resources" in section(one, str(name))
    ]
    await rows.insert_all(db, stacks.RESOURCES, held)


def _own_data(one: Row, name: str) -> Row:
    data = section(one.get("resource_data"), f"{name}.resource_data")
    return {key: value for key, value in data.items() if key not in {HELD, stacks.REJECTED}}
