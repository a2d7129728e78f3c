"""Stack updates, with a preview that must be seen before a resource is replaced or deleted."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute.stack_form import StackForm, StoredStack
from ringstack.dashboard.pages.compute.stack_source import digest
from ringstack.dashboard.pages.compute.stacks import api_path, call_api, stack_url, stored_template
from ringstack.dashboard.request_context import PageRequest

ACTIONS = {"replaced": "Replace", "deleted": "Delete", "updated": "Update", "added": "Add"}
# The actions that replace "Update", by the preview's `disruption`.
DISRUPTIONS = {"rebuild": "Rebuild", "resize": "Resize"}
UNKNOWN_DISRUPTION = "May replace or delete members"


class Change(NamedTuple):
    """The effect of an update on one resource. `properties` are the changed properties."""

    action: str
    name: str
    type: str
    properties: list[str]

    @property
    def is_destructive(self) -> bool:
        """True if the change may lose data, restarts a server or removes a resource."""
        return self.action not in {"Update", "Add"}


class Preview(NamedTuple):
    """The changes of an update, with the destructive ones first."""

    changes: list[Change]
    unchanged_count: int

    @property
    def destructive_digest(self) -> str:
        """The hash of the destructive changes, or "" if there are none."""
        destructive = sorted(change for change in self.changes if change.is_destructive)
        return digest(destructive) if destructive else ""


async def _load_form(context: PageRequest) -> StackForm:
    """Return the form of the stack in the path. Raises Refused for a nested or deleted stack."""
    path = api_path(context.path_params["stack"])
    body, template, files, environment = await asyncio.gather(
        call_api(context, "GET", path),
        stored_template(context),
        call_api(context, "GET", f"{path}/files"),
        call_api(context, "GET", f"{path}/environment"),
    )
    stack = body["stack"]
    if stack["parent"] or stack["deletion_time"]:
        state = "deleted" if stack["deletion_time"] else "managed by its parent stack"
        raise Refused("NoUpdate", f"Stack {stack['stack_name']} cannot be updated: it is {state}.")
    return StackForm(context, template, StoredStack(stack, template, files, environment))


def _change(action: str, entry: dict[str, Any]) -> Change:
    if "disruption" in entry:
        action = DISRUPTIONS.get(entry["disruption"], UNKNOWN_DISRUPTION)
    elif entry.get("deletion_policy") == "Retain":
        action = "Remove from stack"
    name = "/".join(filter(None, (entry.get("parent_resource"), entry["resource_name"])))
    return Change(action, name, entry["resource_type"], entry.get("because", []))


async def _preview(context: PageRequest, body: dict[str, Any]) -> Preview:
    path = f"{api_path(context.path_params['stack'])}/preview?show_nested=true"
    entries = (await call_api(context, "PATCH", path, body))["resource_changes"]
    changes = [
        _change(action, entry)
        for change_type, action in ACTIONS.items()
        for entry in entries[change_type]
    ]
    changes.sort(key=lambda change: not change.is_destructive)
    return Preview(changes, len(entries["unchanged"]))


async def update_form(context: PageRequest) -> Response:
    """Render the form with the stack's template and parameter values."""
    form = await _load_form(context)
    try:
        await form.validate()
    except Refused as error:
        return await form.show_error(error)
    return await form.show()


async def preview(context: PageRequest) -> Response:
    """Render the form again, with the effect of the update on each resource."""
    return await _submit(context, is_preview=True)


async def update(context: PageRequest) -> Response:
    """Start the update, or show its preview if that has unconfirmed destructive changes."""
    return await _submit(context, is_preview=False)


async def _submit(context: PageRequest, *, is_preview: bool) -> Response:
    form, stack_id = await _load_form(context), context.path_params["stack"]
    try:
        await form.validate()
        if form.needs_review:
            return await form.show()
        body = form.request_body()
        changes = await _preview(context, body)
        if is_preview or changes.destructive_digest not in {"", context.field("confirmed")}:
            return await form.show(preview=changes)
        await call_api(context, "PATCH", api_path(stack_id), body)
    except Refused as error:
        return await form.show_error(error)
    return login.redirect(stack_url(stack_id))


async def cancel(context: PageRequest) -> Response:
    """Cancel the update in progress and roll it back."""
    stack_id = context.path_params["stack"]
    await call_api(context, "POST", f"{api_path(stack_id)}/actions", {"cancel_update": None})
    return login.redirect(stack_url(stack_id))
