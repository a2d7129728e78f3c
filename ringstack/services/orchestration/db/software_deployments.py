"""Software deployment rows: configs assigned to servers, and their agents' results."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Unpack

import msgspec

from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration.db import software_configs
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables import deployment
from ringstack.services.orchestration.tables.config import ConfigRow
from ringstack.services.orchestration.tables.deployment import DeploymentRow

TABLE = deployment.deployment
COMPONENT = "component"  # Config group from which the agent selects one config.
STDOUT, STDERR, STATUS_CODE = "deploy_stdout", "deploy_stderr", "deploy_status_code"


def new_row(service: Service, **columns: Unpack[Partial[DeploymentRow]]) -> DeploymentRow:
    """Return a new deployment row in the INIT state. `columns` overrides the defaults."""
    return {
        "id": service.new_id(),
        "project_id": "",
        "config_id": "",
        "server_id": "",
        "action": "INIT",
        "status": "COMPLETE",
        "status_reason": "",
        "input_values": {},
        "output_values": {},
        "created_us": service.now_us(),
        "updated_us": None,
        **columns,
    }


async def agent_configs(
    db: Connection, deployment_rows: Iterable[DeploymentRow]
) -> list[JsonObject]:
    """Return the deployments' configs with input values, in the agent's format."""
    deployment_rows = list(deployment_rows)
    config_ids = {row["config_id"] for row in deployment_rows}
    configs_by_id = {
        config_row["id"]: config_row
        for config_row in await rows.filter_in(db, software_configs.TABLE, "id", config_ids)
    }
    documents = []
    for row in deployment_rows:
        config_row = configs_by_id.get(row["config_id"])
        document = software_configs.render_config(config_row) if config_row else {}
        inputs = with_values(document.get("inputs", ()), row["input_values"])
        document |= {"id": row["config_id"], "deployment_id": row["id"], "inputs": inputs}
        documents.append(document)
    return documents


def with_values(inputs: Iterable[JsonObject], values: Mapping[str, Any]) -> list[JsonObject]:
    """Return a config's inputs with values. Undeclared values become extra inputs."""
    declared = [
        {
            **config_input,
            "value": values.get(
                config_input.get("name", ""), config_input.get("value", config_input.get("default"))
            ),
        }
        for config_input in inputs
    ]
    declared_names = {config_input.get("name") for config_input in declared}
    undeclared = {name: value for name, value in values.items() if name not in declared_names}
    return declared + [
        {"name": name, "type": "String", "value": value} for name, value in undeclared.items()
    ]


def actions_of(source: ConfigRow) -> set[str]:
    """Return the stack actions, such as CREATE, for which a SoftwareComponent has a config.

    The set is empty if the software config row `source` is not a SoftwareComponent.
    """
    if source["group"] != COMPONENT or not source["structured"]:
        return set()
    configs = software_configs.render_config(source)["config"]["configs"]
    return {action for config in configs for action in config["actions"]}


def result_columns(
    outputs: Iterable[JsonObject], signal: Mapping[str, Any]
) -> Partial[DeploymentRow]:
    """Return a deployment's column changes for its agent's result signal.

    `outputs` lists the outputs that its config declares.
    """
    values, errors = {name: signal.get(name) for name in (STDOUT, STDERR, STATUS_CODE)}, {}
    if str(signal.get(STATUS_CODE) or 0) != "0":
        text = f"Deployment exited with non-zero status code: {signal[STATUS_CODE]}"
        errors[STATUS_CODE] = text
    for output in outputs:
        name = str(output.get("name"))
        if name in signal:
            values[name] = signal[name]
            if output.get("error_output") and signal[name]:
                errors[name] = str(signal[name])
    reason = ", ".join(f"{name} : {text}" for name, text in errors.items())
    status = "FAILED" if errors else "COMPLETE"
    return {
        "output_values": values,
        "status": status,
        "status_reason": reason or "Outputs received",
    }


def substitute_inputs(value: Any, key: str, values: Mapping[str, Any]) -> Any:
    """Replace each `{key: NAME}` in a structured config with the named value."""
    if isinstance(value, dict):
        if value.keys() == {key} and isinstance(value[key], str):
            return values.get(value[key])
        return {name: substitute_inputs(item, key, values) for name, item in value.items()}
    if isinstance(value, list):
        return [substitute_inputs(item, key, values) for item in value]
    return value


def serialize_config(config: Any) -> str:
    """Serialize a structured config for storage."""
    return msgspec.json.encode(config).decode()
