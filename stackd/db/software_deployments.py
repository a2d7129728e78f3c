"""Rows of software deployments: configurations given to servers, and what agents in those say came of them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.db import software_configs
from stackd.service import Service
from stackd.tables import deployment

TABLE = deployment.deployment
COMPONENT = "component"  # the group of configurations of which the agent chooses one
STDOUT, STDERR, STATUS_CODE = "deploy_stdout", "deploy_stderr", "deploy_status_code"


def new_row(service: Service, project_id: str, **columns: Any) -> Row:
    """One of which nothing is known yet."""
    return {
        "id": service.new_id(),
        "project_id": project_id,
        "action": "INIT",
        "status": "COMPLETE",
        "status_reason": "",
        "input_values": {},
        "output_values": {},
        "created_us": service.now_us(),
        "updated_us": None,
        **columns,
    }


async def told_of(db: Connection, held: Iterable[Row]) -> list[Row]:
    """Configurations of some deployments with their values, as a server's agent reads them."""
    held = list(held)
    names = {row["config_id"] for row in held}
    known = {
        one["id"]: one for one in await rows.filter_in(db, software_configs.TABLE, "id", names)
    }
    return [
        {
            **(
                software_configs.shown(known[row["config_id"]]) if row["config_id"] in known else {}
            ),
            "id": row["config_id"],
            "deployment_id": row["id"],
            "inputs": with_values(
                (known.get(row["config_id"]) or {}).get("inputs") or (), row["input_values"]
            ),
        }
        for row in held
    ]


def with_values(inputs: Iterable[Row], values: Mapping[str, Any]) -> list[Row]:
    """Inputs of a configuration with their values; a value without an input gets one. Pure."""
    found = [
        {**one, "value": values.get(one.get("name", ""), one.get("value", one.get("default")))}
        for one in inputs
    ]
    known = {one.get("name") for one in found}
    more = {name: one for name, one in values.items() if name not in known}
    return found + [{"name": name, "type": "String", "value": one} for name, one in more.items()]


def actions_of(source: Row) -> set[str]:
    """What a component has configurations for; nothing of any other configuration. Pure."""
    if source["group"] != COMPONENT or not source["structured"]:
        return set()
    several = software_configs.shown(source)["config"]["configs"]
    return {action for one in several for action in one["actions"]}


def outcome(outputs: Iterable[Row], told: Mapping[str, Any]) -> Row:
    """Columns of a deployment after its agent has told what came of it; `outputs` are those of its configuration. Pure."""
    values, wrong = {name: told.get(name) for name in (STDOUT, STDERR, STATUS_CODE)}, {}
    if str(told.get(STATUS_CODE) or 0) != "0":
        text = f"Deployment exited with non-zero status code: {told[STATUS_CODE]}"
        wrong[STATUS_CODE] = text
    for one in outputs:
        name = str(one.get("name"))
        if name in told:
            values[name] = told[name]
            if one.get("error_output") and told[name]:
                wrong[name] = str(told[name])
    reason = ", ".join(f"{name} : {text}" for name, text in wrong.items())
    status = "FAILED" if wrong else "COMPLETE"
    return {
        "output_values": values,
        "status": status,
        "status_reason": reason or "Outputs received",
    }


def filled(value: Any, key: str, values: Mapping[str, Any]) -> Any:
    """A structured configuration with its values where it has `{key: NAME}`. Pure."""
    if isinstance(value, dict):
        if value.keys() == {key} and isinstance(value[key], str):
            return values.get(value[key])
        return {name: filled(one, key, values) for name, one in value.items()}
    return [filled(one, key, values) for one in value] if isinstance(value, list) else value


def text_of(config: Any) -> str:
    """A structured configuration as it is kept."""
    return msgspec.json.encode(config).decode()
