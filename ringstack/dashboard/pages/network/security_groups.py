"""Security group pages: rules and member servers."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.compute.servers import API_PATH, SERVICE, VERSION, server_names
from ringstack.dashboard.pages.network.networks import call_api, list_page
from ringstack.dashboard.render import confirm, delete_selected, show
from ringstack.dashboard.request_context import (
    PREFIX,
    PageRequest,
    delete_each,
    page_message,
    raise_for_status,
)


class RulePreset(NamedTuple):
    """Protocol and port of a well-known rule type, such as SSH."""

    protocol: str | None
    port: int | None = None


FIELDS = ("direction", "kind", "port", "protocol", "source", "range")
REMOVAL_WARNING = (
    "Traffic that no remaining rule allows is blocked, which can include your SSH session."
)
# The title and button of each action that needs a confirmation.
CONFIRMATIONS = {
    "forbid": ("Delete the selected rules of {}?", "Delete rules"),
    "release": ("Remove the selected servers from {}?", "Remove"),
}
RULE_PRESETS = {
    "SSH": RulePreset("tcp", 22),
    "Web (HTTP)": RulePreset("tcp", 80),
    "Web (HTTPS)": RulePreset("tcp", 443),
    "Remote desktop": RulePreset("tcp", 3389),
    "Ping": RulePreset("icmp"),
    "All traffic": RulePreset(None),
}


def describe_rule(rule: Mapping[str, Any]) -> str:
    """Return a label for a rule's protocol and ports, such as "SSH" or "TCP 8080"."""
    first, last = rule["port_range_min"], rule["port_range_max"]
    protocol = rule["protocol"]
    if protocol is not None and (first, last) == (None, None):
        return "Ping" if protocol in {"icmp", "ipv6-icmp", "icmpv6"} else f"All {protocol.upper()}"
    for name, preset in RULE_PRESETS.items():
        if preset == (protocol, first) and first == last:
            return name
    return f"{protocol.upper()} {first}" + (f" to {last}" if last not in {None, first} else "")


def describe_remote(rule: Mapping[str, Any], names: Mapping[str, str]) -> str:
    """Describe a rule's remote group or CIDR. `names` maps group IDs to names."""
    if rule["remote_group_id"]:
        return f"servers in {names.get(rule['remote_group_id'], 'another group')}"
    return str(rule["remote_ip_prefix"] or f"anywhere ({rule['ethertype']})")


def rule_from_form(form: Mapping[str, str], group_id: str) -> dict[str, Any]:
    """Return the Neutron rule that the "Add rule" form describes.

    Every filled-in field takes effect. Ignoring a port or a source would open more than the user
    intended, so contradictory fields are rejected.

    Args:
        form: The values of FIELDS. `kind` is a key of `RULE_PRESETS`, or else means a custom rule.
            `source` is "group" for the group's own servers; otherwise `range` is the source CIDR.
            An empty `range` means any IPv4 address. If `direction` is "egress", `source` and
            `range` describe the destination.
        group_id: The security group that receives the rule.

    Raises:
        Refused: The port is malformed, or the fields contradict each other.
    """
    protocol, first_port, last_port = _protocol_and_ports(form)
    rule = {
        "security_group_id": group_id,
        "direction": form.get("direction") or "ingress",
        "protocol": protocol,
        "port_range_min": first_port,
        "port_range_max": last_port,
    }
    cidr = form["range"].strip()
    if form["source"] == "group":
        if cidr:
            text = "A rule has one source or destination. Clear the CIDR, or choose “IP addresses”."
            raise Refused("TwoSources", text)
        return {**rule, "remote_group_id": group_id}
    if form["source"] == "range" and not cidr:
        text = "Enter the CIDR, such as 192.0.2.0/24, or 0.0.0.0/0 for any address."
        raise Refused("NoSource", text)
    version = "IPv6" if ":" in cidr else "IPv4"
    return {**rule, "ethertype": version, "remote_ip_prefix": cidr or None}


def _protocol_and_ports(form: Mapping[str, str]) -> tuple[str | None, int | None, int | None]:
    preset, ports = RULE_PRESETS.get(form["kind"]), form["port"].strip()
    if preset is None:
        first, _, last = (part.strip() for part in ports.partition("-"))
        if not (is_number(first) and is_number(last or first)):
            raise Refused("BadPort", "Enter a port number, such as 80, or a range: 8000-8080.")
        return form["protocol"] or "tcp", int(first), int(last or first)
    if ports not in {"", str(preset.port)} or form["protocol"] not in {"", "tcp", preset.protocol}:
        text = (
            f"The rule type “{form['kind']}” has its own protocol and port. "
            "Choose the type “Custom” to use the ones that you entered."
        )
        raise Refused("TwoPorts", text)
    return preset.protocol, preset.port, preset.port


async def groups(context: PageRequest, message: str = "") -> Response:
    """Render the project's security groups with a summary of their ingress rules."""
    project_id = context.session.project_id
    project_groups = (await call_api(context, "GET", f"/security-groups?project_id={project_id}"))[
        "security_groups"
    ]
    names = {group_info["id"]: group_info["name"] for group_info in project_groups}
    page_groups, more = list_page(project_groups, context.query.get("after", ""))
    rows = [(group_info, describe_ingress(group_info, names)) for group_info in page_groups]
    status = 400 if message else 200
    return await show(
        context, "security-groups.html", status, rows=rows, more=more, message=message
    )


def describe_ingress(group: Mapping[str, Any], names: Mapping[str, str]) -> list[str]:
    """Describe each inbound rule of a group. `names` maps group IDs to names."""
    rules = [rule for rule in group["security_group_rules"] if rule["direction"] == "ingress"]
    return sorted({f"{describe_rule(rule)} from {describe_remote(rule, names)}" for rule in rules})


async def create_group(context: PageRequest) -> Response:
    """Create a security group with no ingress rules."""
    try:
        group_spec = {"name": context.field("name"), "description": ""}
        created = await call_api(
            context, "POST", "/security-groups", {"security_group": group_spec}
        )
    except Refused as error:
        return await groups(context, page_message(error))
    return login.redirect(f"{PREFIX}/security-group/{created['security_group']['id']}")


async def group(context: PageRequest, message: str = "") -> Response:
    """Render a security group's rules and servers."""
    name = quote(context.path_params["group"], safe="")
    body, ports, servers = await asyncio.gather(
        call_api(context, "GET", f"/security-groups/{name}"),
        call_api(context, "GET", f"/ports?project_id={context.session.project_id}"),
        server_names(context),
    )
    group_info = body["security_group"]
    member_ids = {
        port["device_id"] for port in ports["ports"] if group_info["id"] in port["security_groups"]
    }
    names = {group_info["id"]: group_info["name"]}
    rules = [
        (rule, describe_rule(rule), describe_remote(rule, names))
        for rule in group_info["security_group_rules"]
    ]
    return await show(
        context,
        "security-group.html",
        400 if message else 200,
        group=group_info,
        rules=sorted(rules, key=lambda row: (row[0]["direction"] == "egress", row[1:])),
        inside={server_id: servers[server_id] for server_id in servers if server_id in member_ids},
        others={
            server_id: servers[server_id] for server_id in servers if server_id not in member_ids
        },
        kinds=RULE_PRESETS,
        form={name: context.field(name) for name in FIELDS},
        resource_url=f"{PREFIX}/security-group/{name}",
        message=message,
    )


async def act(context: PageRequest) -> Response:
    """Rename the group, add or delete rules, or add or remove servers."""
    action, name = context.path_params["action"], quote(context.path_params["group"], safe="")

    async def end(rule: str) -> Any:
        return await call_api(context, "DELETE", f"/security-group-rules/{quote(rule, safe='')}")

    async def change(server: str, verb: str) -> None:
        path = f"{API_PATH}/servers/{quote(server, safe='')}/action"
        body = {f"{verb}SecurityGroup": {"name": context.path_params["group"]}}
        raise_for_status(SERVICE, await context.call_api("POST", path, body, headers=VERSION))

    if action in CONFIRMATIONS and context.field("sure") != "yes":
        group_info = (await call_api(context, "GET", f"/security-groups/{name}"))["security_group"]
        title, button = CONFIRMATIONS[action]
        back = f"{PREFIX}/security-group/{name}"
        return await confirm(
            context, title.format(group_info["name"]), REMOVAL_WARNING, button, back
        )
    try:
        if action == "rename":
            body = {"security_group": {"name": context.field("new_name").strip()}}
            await call_api(context, "PUT", f"/security-groups/{name}", body)
        elif action == "allow":
            form = {field_name: context.field(field_name) for field_name in FIELDS}
            rule = rule_from_form(form, context.path_params["group"])
            await call_api(context, "POST", "/security-group-rules", {"security_group_rule": rule})
        elif action == "forbid":
            await delete_each(context.form.get("rule", []), end)
        elif action == "guard":
            await change(context.field("server"), "add")
        elif action == "release":
            await delete_each(
                context.form.get("server", []), lambda server_id: change(server_id, "remove")
            )
        else:
            raise NotFound("BadAction", "Unknown action.")
    except NotFound:
        raise
    except Refused as error:
        return await group(context, page_message(error))
    return login.redirect(f"{PREFIX}/security-group/{name}")


async def delete(context: PageRequest) -> Response:
    """Delete the selected security groups after a confirmation."""
    return await delete_selected(
        context, partial(call_api, context), "group", "security-groups", resource="security_group"
    )
