"""Who is not to read the values of a stack's hidden parameters, and what he gets instead.

Functions cut a value up, encode it and make numbers of it, so no search finds it again: whatever may be made of one is withheld whole.
Outputs are what a template's author tells everybody.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Mapping
from typing import Any

from core.api.call import ApiRequest
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.admin_rights import is_closed
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.template import masking
from stackd.template.definition import hidden_in, secrets_of, without_hidden
from stackd.template.environment import is_template
from stackd.template.hot import loaded
from stackd.template.masking import HIDDEN

DEFAULTS = {"default", "Default"}


def only_reads(call: ApiRequest) -> bool:
    """Whether the caller may export no stack, which tells all of it."""
    return not call.may("stacks:export", {"project_id": call.identity.project_id})


async def withholds(db: Connection, call: ApiRequest, row: Row) -> bool:
    """Whether a stack, or one around or within it, has or had hidden parameters that are not the caller's to read."""
    if not only_reads(call) and not is_closed(row["wanted"], call.identity, row["project_id"]):
        return False
    return await stacks.hides(db, row["root_id"])


def withheld(values: Mapping[str, Any]) -> dict[str, Any]:
    """Their names alone. Pure."""
    return dict.fromkeys(values, HIDDEN)


async def template(db: Connection, call: ApiRequest, row: Row) -> dict[str, Any]:
    """A stack's template for the caller. That of a stack within may be made of values from around it."""
    found: dict[str, Any] = row["wanted"]["template"]
    if await is_made_of_hidden(db, call, row):
        return withheld(found)
    return without_defaults(found) if only_reads(call) else found


async def is_made_of_hidden(db: Connection, call: ApiRequest, row: Row) -> bool:
    """Whether the template and all parameters of a stack are withheld: another stack has given them, which may have let go of it since."""
    is_given = row["owner_id"] is not None or bool(row["wanted"].get("facade"))
    return is_given and await withholds(db, call, row)


def without_defaults(raw: Mapping[str, Any]) -> dict[str, Any]:
    """A template without the values that its hidden parameters have unless they are given others. Pure."""
    found = dict(raw)
    hidden = {
        name: {key: HIDDEN if key in DEFAULTS else one for key, one in schema.items()}
        for name, schema in hidden_in(raw).items()
    }
    if hidden:
        part = "parameters" if raw.get("parameters") else "Parameters"
        found[part] = raw[part] | hidden
    return found


def files_without_defaults(files: Mapping[str, str]) -> dict[str, str]:
    """The same of the templates among files; those that had none stay as they were written. Pure; long for some."""
    found = dict(files)
    for name, raw in _templates(files):
        if (told := without_defaults(raw)) != raw:
            found[name] = json.dumps(told, default=str)
    return found


def _templates(files: Mapping[str, str]) -> Iterator[tuple[str, dict[str, Any]]]:
    for name in filter(is_template, files):
        with contextlib.suppress(TemplateFault):  # it is a guest's file
            yield name, loaded(files[name])


def hidden_within(wanted: Row) -> dict[str, Any]:
    """Those of a stack's `parameter_defaults` that templates among its files hide. Pure; long for some."""
    defaults = wanted["environment"].get("parameter_defaults") or {}
    several = _templates(wanted["files"] if defaults else {})
    return {
        name: defaults[name] for _, raw in several for name in hidden_in(raw) if name in defaults
    }


def lent(wanted: Row) -> Row:
    """An administrator's stack as it is stored, without the values that it or a template within hides. Pure; long for some."""
    return without_hidden(wanted, hidden_within(wanted))


def handed_over(told: Row) -> Row:
    """An export or a snapshot of an administrator's stack, for a member. Pure; long for some."""
    secrets, within = secrets_of(stacks.load_definition(told)), hidden_within(told)
    if not secrets and not within and not hidden_in(told["template"]):
        return told
    resources = _kept(told["resources"], masking.Texts(secrets))
    return {**without_hidden(told, within), "resources": resources}


def _kept(resources: Row, secrets: masking.Texts) -> Row:
    return {
        name: {
            **one,
            "metadata": withheld(one["metadata"]),
            "resource_data": {
                key: HIDDEN if key == "text" else masking.masked(part, secrets)  # see MultipartMime
                for key, part in one["resource_data"].items()
            },
            **({"resources": _kept(one["resources"], secrets)} if "resources" in one else {}),
        }
        for name, one in resources.items()
    }


def config(call: ApiRequest, shown: Row) -> Row:
    """A software configuration for the caller. Nothing says what it was made of: it is copied into others, and may outlive its stack."""
    if not only_reads(call):
        return shown
    inputs = [
        one | withheld({key: one[key] for key in one.keys() & {"value", "default"}})
        for one in shown["inputs"]
    ]
    options = withheld(shown.get("options") or {})
    return {**shown, "config": HIDDEN, "inputs": inputs, "options": options}


def deployment(call: ApiRequest, shown: Row) -> Row:
    """The same of a deployment, whose agent may repeat what it was given."""
    if not only_reads(call):
        return shown
    values = {name: withheld(shown[name]) for name in ("input_values", "output_values")}
    return shown | values | ({"status_reason": HIDDEN} if shown["status"] == stacks.FAILED else {})
