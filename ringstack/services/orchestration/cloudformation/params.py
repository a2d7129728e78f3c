"""Parameters of CloudFormation actions, and their conversion to Orchestration API requests."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.query_protocol import invalid
from ringstack.services.orchestration.admin_rights import hides_values_from
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.tables.change_set import StackRequest
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.hidden_values import without_hidden
from ringstack.services.orchestration.template.hot import load_document

# Maps OnFailure to `disable_rollback`.
DISABLE_ROLLBACK_BY_ON_FAILURE = {"DO_NOTHING": True, "ROLLBACK": False}

# List parameters whose members are structures, each with its required field.
STRUCTURE_LISTS = {"Parameters": "ParameterKey", "Tags": "Key"}
STRING_LISTS = {"Capabilities", "StackStatusFilter"}

Params = dict[str, Any]


def request_body(params: Params, stack: StackRow | None) -> StackRequest:
    """Convert CloudFormation parameters to an Orchestration API request body.

    Raises:
        QueryFault: No template was specified.
    """
    previous = stack["definition"] if stack is not None else None
    template: Any = params.get("TemplateBody")
    if is_true(params.get("UsePreviousTemplate")) and previous is not None:
        template = previous["template"]
    if not template:
        raise invalid("Either Template URL or Template Body must be specified.")
    previous_values = previous["environment"]["parameters"] if previous is not None else {}
    parameters = {}
    reuses_previous = is_true(params.get("UsePreviousTemplate"))
    for parameter in params.get("Parameters") or ():
        reuses_previous |= is_true(parameter.get("UsePreviousValue"))
        name = parameter["ParameterKey"]
        if not is_true(parameter.get("UsePreviousValue")):
            parameters[name] = parameter.get("ParameterValue", "")
        elif name in previous_values:
            parameters[name] = previous_values[name]
    body: StackRequest = {"template": template, "parameters": parameters}
    if params.get("TemplateURL"):
        body["admins"] = ()  # Any project member could have written that object.
    elif previous is not None and reuses_previous:
        body["admins"] = previous.get("admins", ())
    if params.get("Tags"):
        body["tags"] = [f"{tag['Key']}={tag.get('Value', '')}" for tag in params["Tags"]]
    return body


def reusable_stack(call: ApiRequest, row: StackRow) -> StackRow:
    """Return a stack row without the hidden values that the caller may not reuse."""
    if hides_values_from(row["definition"], call.identity, row["project_id"]):
        return {**row, "definition": without_hidden(row["definition"])}
    return row


def check_parameter(name: str, value: Any) -> None:
    """Raise QueryFault if a parameter is not the string or list that the API defines."""
    if not value:
        return
    if key := STRUCTURE_LISTS.get(name):
        if not isinstance(value, list) or not all(
            isinstance(member, dict) and isinstance(member.get(key), str) for member in value
        ):
            raise invalid(f"{name} must be a list whose members have a {key}")
    elif name not in STRING_LISTS and not isinstance(value, str):
        raise invalid(f"{name[:80]} must be a single value")


def is_true(value: Any) -> bool:
    """Return True if a boolean parameter is set to true."""
    return str(value).lower() == "true"


def disables_rollback(value: Any) -> bool:
    """Convert `OnFailure` to `disable_rollback`. Raises QueryFault if it is unsupported."""
    if value not in DISABLE_ROLLBACK_BY_ON_FAILURE:
        supported = ", ".join(DISABLE_ROLLBACK_BY_ON_FAILURE)
        raise invalid(f"{str(value)[:40]} is not supported: use one of {supported}")
    return DISABLE_ROLLBACK_BY_ON_FAILURE[value]


def changes_nothing(row: StackRow, body: StackRequest) -> bool:
    """Return True if a request would not change the stack."""
    template = body["template"]
    template = load_document(template) if isinstance(template, str) else template
    definition = row["definition"]
    return bool(
        template == definition["template"]
        and {name: str(value) for name, value in body["parameters"].items()}
        == {name: str(value) for name, value in definition["environment"]["parameters"].items()}
        and body.get("tags", row["tags"]) == row["tags"]
        and row["action"] != stacks.INIT
    )
