"""Stack pages: the list, a stack's overview, events and template, and deletion."""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.charts import stack_graph
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.compute.stack_source import template_text
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status
from ringstack.dashboard.session import Session

SERVICE = "The orchestration service"
ROWS_MAX = 100
RECENT_EVENTS = 6
NESTED_DEPTH_MAX = 5
DELETION_EFFECTS = {"Delete": "Delete", "Retain": "Keep", "Snapshot": "Back up, then delete"}
PSEUDO_PARAMETERS = ("OS::stack_name", "OS::stack_id", "OS::project_id")
WEB_URL = re.compile(r"https?://\S+")
# The console page of each resource type. `{}` stands for the physical resource ID.
RESOURCE_PAGES = {
    type_name: page
    for page, type_names in {
        "server/{}": "OS::Nova::Server AWS::EC2::Instance",
        "key-pairs": "OS::Nova::KeyPair AWS::EC2::KeyPair",
        "flavors": "OS::Nova::Flavor",
        "volume/{}": "OS::Cinder::Volume AWS::EC2::Volume",
        "network/{}": "OS::Neutron::Net OS::Neutron::ProviderNet AWS::EC2::VPC",
        "router/{}": "OS::Neutron::Router",
        "security-group/{}": "OS::Neutron::SecurityGroup AWS::EC2::SecurityGroup",
        "addresses": "OS::Neutron::FloatingIP OS::Nova::FloatingIP AWS::EC2::EIP",
        "bucket/{}": "OS::Swift::Container AWS::S3::Bucket",
        "user/{}": "OS::Keystone::User",
        "group/{}": "OS::Keystone::Group",
        "project/{}": "OS::Keystone::Project",
    }.items()
    for type_name in type_names.split()
}


class Output(NamedTuple):
    """A stack output for display. `text` is None if the output has no value."""

    key: str
    description: str
    text: str | None
    error: str
    is_url: bool


class Deletion(NamedTuple):
    """A stack to delete, with the path, the type and the fate of each of its resources."""

    stack: dict[str, Any]
    resources: list[tuple[str, str, str]]


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Orchestration API and return the body, or raise RingstackError."""
    target = f"/orchestration/v1/{context.session.project_id}{path}"
    return raise_for_status(SERVICE, await context.call_api(method, target, body)).body


def api_path(stack_id: str) -> str:
    """Return the API path `/stacks/NAME/ID`, with the stack's ID in both positions."""
    quoted_id = quote(stack_id, safe="")
    return f"/stacks/{quoted_id}/{quoted_id}"


def stack_url(stack_id: str) -> str:
    """Return the URL of a stack's page."""
    return f"{PREFIX}/stack/{quote(stack_id, safe='')}"


async def stored_template(context: PageRequest) -> str:
    """Return the template of the stack in the path, as YAML."""
    document = await call_api(context, "GET", f"{api_path(context.path_params['stack'])}/template")
    return await context.console.env.offload(lambda: template_text(document))


def _page_query(context: PageRequest) -> str:
    after = context.query.get("after", "")
    return urlencode({"limit": ROWS_MAX, **({"marker": after} if after else {})})


async def stacks(context: PageRequest) -> Response:
    """Render the project's stacks, 100 per page."""
    rows = (await call_api(context, "GET", f"/stacks?{_page_query(context)}"))["stacks"]
    return await show(
        context,
        "stacks.html",
        rows=rows,
        more=rows[-1]["id"] if len(rows) == ROWS_MAX else "",
        is_changing=any(stack_info["stack_status"].endswith("IN_PROGRESS") for stack_info in rows),
    )


def _is_nested_stack(resource: dict[str, Any]) -> bool:
    return any(link["rel"] == "nested" for link in resource["links"])


def _resource_url(session: Session, resource: dict[str, Any]) -> str:
    """Return the URL of a resource's own page, or "" if it has none."""
    physical_id, type_name = resource["physical_resource_id"], resource["resource_type"]
    if not physical_id or resource["resource_status"] == "DELETE_COMPLETE":
        return ""
    if _is_nested_stack(resource):
        return stack_url(physical_id)
    is_alarm = type_name.startswith(("OS::Aodh::", "OS::Ceilometer::"))
    page = "alarm/{}" if is_alarm else RESOURCE_PAGES.get(type_name, "")
    path = page.format(quote(physical_id, safe=""))
    return f"{PREFIX}/{path}" if path and session.offers(path) else ""


def _output(document: dict[str, Any]) -> Output:
    value, description = document["output_value"], document["description"]
    is_text = value is None or isinstance(value, str)
    text = value if is_text else json.dumps(value, ensure_ascii=False)
    return Output(
        document["output_key"],
        "" if description == "No description given" else description,
        text,
        document.get("output_error", ""),
        is_url=WEB_URL.fullmatch(text or "") is not None,
    )


async def stack(context: PageRequest) -> Response:
    """Render a stack's outputs, resources (100 per page), recent events and parameters."""
    path = api_path(context.path_params["stack"])
    body, listing, recent = await asyncio.gather(
        call_api(context, "GET", path),
        call_api(context, "GET", f"{path}/resources"),
        call_api(context, "GET", f"{path}/events?sort_dir=desc&limit={RECENT_EVENTS}"),
    )
    stack_info, after = body["stack"], context.query.get("after", "")
    resources = sorted(
        listing["resources"],
        key=lambda row: (not row["resource_status"].endswith("FAILED"), row["resource_name"]),
    )
    start = int(after) if is_number(after) else 0
    graph = stack_graph.layout(resources)
    return await show(
        context,
        "stack.html",
        stack=stack_info,
        outputs=[_output(document) for document in stack_info["outputs"]],
        resources=[
            (resource, _resource_url(context.session, resource))
            for resource in resources[start : start + ROWS_MAX]
        ],
        resource_count=len(resources),
        more=start + ROWS_MAX if len(resources) > start + ROWS_MAX else 0,
        graph=graph if graph is not None and graph.lines else None,
        events=recent["events"],
        parameters={
            name: value
            for name, value in stack_info["parameters"].items()
            if name not in PSEUDO_PARAMETERS
        },
    )


async def events(context: PageRequest) -> Response:
    """Render a stack's events, newest first and 100 per page."""
    path = api_path(context.path_params["stack"])
    body, listing = await asyncio.gather(
        call_api(context, "GET", path),
        call_api(context, "GET", f"{path}/events?sort_dir=desc&{_page_query(context)}"),
    )
    rows = listing["events"]
    more = rows[-1]["id"] if len(rows) == ROWS_MAX else ""
    return await show(context, "stack-events.html", stack=body["stack"], events=rows, more=more)


async def template(context: PageRequest) -> Response:
    """Render a stack's template."""
    body, text = await asyncio.gather(
        call_api(context, "GET", api_path(context.path_params["stack"])), stored_template(context)
    )
    return await show(context, "stack-template.html", stack=body["stack"], text=text)


async def _plan_deletion(context: PageRequest, stack_id: str) -> Deletion:
    path = api_path(stack_id)
    body, listing = await asyncio.gather(
        call_api(context, "GET", path),
        call_api(context, "GET", f"{path}/resources?nested_depth={NESTED_DEPTH_MAX}&with_detail=1"),
    )
    # By nested stack ID: the path and policy of its resource, which the API lists first.
    parents: dict[str, tuple[str, str]] = {}
    rows = []
    for resource in listing["resources"]:
        name, policy = resource["resource_name"], resource["deletion_policy"]
        owner = next(link["href"] for link in resource["links"] if link["rel"] == "stack")
        if parent := parents.get(owner.rpartition("/")[2]):
            parent_name, parent_policy = parent
            name = f"{parent_name}/{name}"
            policy = "Retain" if parent_policy == "Retain" else policy
        if _is_nested_stack(resource):
            parents[resource["physical_resource_id"]] = name, policy
        if resource["resource_status"] not in {"INIT_COMPLETE", "DELETE_COMPLETE"}:
            rows.append((name, resource["resource_type"], DELETION_EFFECTS[policy]))
    return Deletion(body["stack"], sorted(rows))


async def delete(context: PageRequest) -> Response:
    """Delete the selected stacks after a confirmation that lists their resources."""
    selected = context.form.get("stack", [])
    if selected and context.field("sure") != "yes":
        deletions = [await _plan_deletion(context, stack_id) for stack_id in selected]
        return await show(context, "delete-stacks.html", deletions=deletions, rows_max=ROWS_MAX)
    await delete_each(selected, lambda stack_id: call_api(context, "DELETE", api_path(stack_id)))
    return login.redirect(f"{PREFIX}/stacks")
