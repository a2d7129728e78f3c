"""The `ringstack demo stack` demo: two web servers with disks, from one template.

It prints the dependency graph, creates the stack, fetches the web pages, updates the stack and
deletes it. Each step is printed with its duration.
"""

from __future__ import annotations

import graphlib
import os
from collections.abc import Mapping
from typing import Any

import click

from cli.api_client import OpenStack, until
from cli.cloud.default_resources import IMAGE, PUBLIC
from cli.demo.server import READY_S, STEP_S, step
from core.api.client import Client
from core.errors import NotFound, Refused, RingstackError
from core.installation import Installation
from stackd.template.definition import ResolvedTemplate, StackDefinition

SERVERS = (1, 2)
FACTS = {"OS::stack_name": "demo", "OS::stack_id": "", "OS::project_id": ""}
SAY_HELLO = """#!/bin/sh
mkdir -p /www && echo "hello from server NUMBER" > /www/index.html
busybox httpd -h /www
wget -q -O - --post-data '{"status": "SUCCESS"}' DONE
"""


def template() -> dict[str, Any]:
    """Return the demo's Heat template."""
    resources: dict[str, Any] = {
        "network": {"type": "OS::Neutron::Net"},
        "subnet": _of("OS::Neutron::Subnet", network=_get("network"), cidr="10.21.0.0/24"),
        "router": _of("OS::Neutron::Router", external_gateway_info={"network": PUBLIC}),
        "leg": _of("OS::Neutron::RouterInterface", router=_get("router"), subnet=_get("subnet")),
        "web": _of(
            "OS::Neutron::SecurityGroup",
            rules=[{"protocol": "tcp", "port_range_min": 80, "port_range_max": 80}],
        ),
        "done": {"type": "OS::Heat::WaitConditionHandle"},
    }
    for number in SERVERS:
        resources |= _server(number)
    resources["ready"] = _of(
        "OS::Heat::WaitCondition", handle=_get("done"), timeout=READY_S, count=len(SERVERS)
    )
    resources["ready"]["depends_on"] = [f"server{number}" for number in SERVERS]
    addresses = {
        f"address{number}": {"value": {"get_attr": [f"address{number}", "floating_ip_address"]}}
        for number in SERVERS
    }
    return {
        "heat_template_version": "2018-08-31",
        "parameters": {"disk_gb": {"type": "number", "default": 1}},
        "resources": resources,
        "outputs": addresses,
    }


def _server(number: int) -> dict[str, Any]:
    """Return the resources of one server with its port, floating IP and volume."""
    port, address = f"port{number}", f"address{number}"
    server, disk = f"server{number}", f"disk{number}"
    params = {"NUMBER": number, "DONE": {"get_attr": ["done", "endpoint"]}}
    resources = {
        port: _of("OS::Neutron::Port", network=_get("network"), security_groups=[_get("web")]),
        address: _of("OS::Neutron::FloatingIP", floating_network=PUBLIC, port_id=_get(port)),
        disk: _of("OS::Cinder::Volume", size={"get_param": "disk_gb"}),
        server: _of(
            "OS::Nova::Server",
            image=IMAGE,
            flavor="tiny",
            networks=[{"port": _get(port)}],
            user_data_format="RAW",
            user_data={"str_replace": {"template": SAY_HELLO, "params": params}},
        ),
        f"plug{number}": _of(
            "OS::Cinder::VolumeAttachment", instance_uuid=_get(server), volume_id=_get(disk)
        ),
    }
    resources[port]["depends_on"], resources[address]["depends_on"] = "subnet", "leg"
    return resources


def _of(resource_type: str, **properties: Any) -> dict[str, Any]:
    return {"type": resource_type, "properties": properties}


def _get(name: str) -> dict[str, str]:
    return {"get_resource": name}


def format_graph(dependencies: Mapping[str, set[str]]) -> list[str]:
    """Format a dependency graph, with one line per batch of concurrent resources.

    Each resource is followed by its dependencies.
    """
    order = graphlib.TopologicalSorter(dependencies)
    order.prepare()
    lines: list[str] = []
    while ready := sorted(order.get_ready()):
        order.done(*ready)
        labels = (
            f"{name} ({', '.join(sorted(dependencies[name]))})" if dependencies[name] else name for name in ready
        )
        lines.append(f"{'   ' if lines else ''}{' · '.join(labels)}")
    return [f"{'└─ ' if index else ''}{line.strip()}" for index, line in enumerate(lines)]


async def show_stack(installation: Installation) -> None:
    """Run the stack demo and then delete the stack.

    Raises:
        RingstackError: A step failed.
    """
    cloud = OpenStack(installation)
    await cloud.log_in()
    demo = StackDemo(cloud)
    try:
        await demo.run()
    finally:
        await demo.remove()


class StackDemo:
    """The demo stack and its lifecycle."""

    def __init__(self, cloud: OpenStack) -> None:
        self._cloud = cloud
        self._stacks = f"/orchestration/v1/{cloud.project_id}/stacks"
        self._name = f"demo-{os.getpid()}"
        self._path = ""

    async def run(self) -> None:
        """Run all steps of the stack demo."""
        stack_template = template()
        dependencies = ResolvedTemplate(StackDefinition(stack_template), FACTS).dependencies
        click.echo(
            f"\nTwo web servers from one template: {len(dependencies)} resources and their dependencies"
        )
        for line in format_graph(dependencies):
            click.echo(f"  {line}")
        with step("stack created, both guests signaled success"):
            body = {"stack_name": self._name, "template": stack_template}
            response = await self._cloud.call("POST", self._stacks, body)
            self._path = f"{self._stacks}/{self._name}/{response['stack']['id']}"
            stack = await until(lambda: self._done("CREATE"), "stack creation", 2 * READY_S)
        for output in stack["outputs"]:
            with step(f"http://{output['output_value']}/ answers"):
                await self._page(output["output_value"])
        change = {"template": stack_template, "parameters": {"disk_gb": 2}}
        preview = await self._cloud.call("PUT", f"{self._path}/preview", change)
        change_counts = {
            change_type: len(changed_resources)
            for change_type, changed_resources in preview["resource_changes"].items()
            if changed_resources
        }
        click.echo(
            "  update preview for larger disks: "
            f"{', '.join((f'{n} {change_type}' for change_type, n in change_counts.items()))}"
        )
        with step("volumes extended while the servers run"):
            await self._cloud.call("PUT", self._path, change)
            await until(lambda: self._done("UPDATE"), "stack update", STEP_S)

    async def _done(self, action: str) -> dict[str, Any] | None:
        """Return the stack once `action` is complete, or raise Refused if it failed."""
        stack: dict[str, Any] = (await self._cloud.call("GET", self._path))["stack"]
        if stack["stack_status"].endswith("_FAILED"):
            raise Refused("Stack", stack["stack_status_reason"])
        return stack if stack["stack_status"] == f"{action}_COMPLETE" else None

    async def _page(self, address: str) -> None:
        async def answers() -> bool | None:
            try:
                reply = await Client(f"http://{address}").call("GET", "/")
            except (OSError, RingstackError):
                return None
            return True if reply.status == 200 and b"hello from server" in reply.body else None

        await until(answers, f"the page at {address}", STEP_S)

    async def remove(self) -> None:
        """Delete the stack and wait until it is gone."""
        if not self._path:
            return

        async def gone() -> bool | None:
            try:
                return True if await self._done("DELETE") else None
            except NotFound:
                return True

        with step("stack and all its resources deleted"):
            await self._cloud.call("DELETE", self._path)
            await until(gone, "stack deletion", 2 * STEP_S)
