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

from core.errors import NotFound, Refused, RingstackError
from core.http.client import Client
from core.installation import Installation
from ringstack.cli.api_client import OpenStack, poll_until
from ringstack.cli.cloud.default_resources import IMAGE, PUBLIC
from ringstack.cli.demo.server import BOOT_TIMEOUT_S, STEP_TIMEOUT_S, step
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition

SERVERS = (1, 2)
PSEUDO_PARAMETERS = {"OS::stack_name": "demo", "OS::stack_id": "", "OS::project_id": ""}
USER_DATA = """#!/bin/sh
mkdir -p /www && echo "hello from server NUMBER" > /www/index.html
busybox httpd -h /www
wget -q -O - --post-data '{"status": "SUCCESS"}' DONE
"""


def template() -> dict[str, Any]:
    """Return the demo's Heat template."""
    resources: dict[str, Any] = {
        "network": {"type": "OS::Neutron::Net"},
        "subnet": _resource("OS::Neutron::Subnet", network=_ref("network"), cidr="10.21.0.0/24"),
        "router": _resource("OS::Neutron::Router", external_gateway_info={"network": PUBLIC}),
        "router_interface": _resource(
            "OS::Neutron::RouterInterface", router=_ref("router"), subnet=_ref("subnet")
        ),
        "web": _resource(
            "OS::Neutron::SecurityGroup",
            rules=[{"protocol": "tcp", "port_range_min": 80, "port_range_max": 80}],
        ),
        "done": {"type": "OS::Heat::WaitConditionHandle"},
    }
    for number in SERVERS:
        resources |= _server_resources(number)
    resources["ready"] = _resource(
        "OS::Heat::WaitCondition", handle=_ref("done"), timeout=BOOT_TIMEOUT_S, count=len(SERVERS)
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


def _server_resources(number: int) -> dict[str, Any]:
    """Return the resources of one server with its port, floating IP and volume."""
    port, address = f"port{number}", f"address{number}"
    server, disk = f"server{number}", f"disk{number}"
    params = {"NUMBER": number, "DONE": {"get_attr": ["done", "endpoint"]}}
    resources = {
        port: _resource(
            "OS::Neutron::Port", network=_ref("network"), security_groups=[_ref("web")]
        ),
        address: _resource("OS::Neutron::FloatingIP", floating_network=PUBLIC, port_id=_ref(port)),
        disk: _resource("OS::Cinder::Volume", size={"get_param": "disk_gb"}),
        server: _resource(
            "OS::Nova::Server",
            image=IMAGE,
            flavor="tiny",
            networks=[{"port": _ref(port)}],
            user_data_format="RAW",
            user_data={"str_replace": {"template": USER_DATA, "params": params}},
        ),
        f"attachment{number}": _resource(
            "OS::Cinder::VolumeAttachment", instance_uuid=_ref(server), volume_id=_ref(disk)
        ),
    }
    resources[port]["depends_on"] = "subnet"
    resources[address]["depends_on"] = "router_interface"
    return resources


def _resource(resource_type: str, **properties: Any) -> dict[str, Any]:
    return {"type": resource_type, "properties": properties}


def _ref(name: str) -> dict[str, str]:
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
            f"{name} ({', '.join(sorted(dependencies[name]))})" if dependencies[name] else name
            for name in ready
        )
        lines.append(f"{'   ' if lines else ''}{' · '.join(labels)}")
    return [f"{'└─ ' if index else ''}{line.strip()}" for index, line in enumerate(lines)]


async def run_stack_demo(installation: Installation) -> None:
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
        dependencies = ResolvedTemplate(
            StackDefinition(stack_template), PSEUDO_PARAMETERS
        ).dependencies
        click.echo(
            f"\nTwo web servers from one template: {len(dependencies)} resources and their "
            "dependencies"
        )
        for line in format_graph(dependencies):
            click.echo(f"  {line}")
        with step("stack created, both guests signaled success"):
            body = {"stack_name": self._name, "template": stack_template}
            response = await self._cloud.call("POST", self._stacks, body)
            self._path = f"{self._stacks}/{self._name}/{response['stack']['id']}"
            stack = await poll_until(
                lambda: self._stack_if_complete("CREATE"), "stack creation", 2 * BOOT_TIMEOUT_S
            )
        for output in stack["outputs"]:
            with step(f"http://{output['output_value']}/ responds"):
                await self._wait_for_page(output["output_value"])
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
            await poll_until(
                lambda: self._stack_if_complete("UPDATE"), "stack update", STEP_TIMEOUT_S
            )

    async def _stack_if_complete(self, action: str) -> dict[str, Any] | None:
        """Return the stack once `action` is complete, or raise Refused if it failed."""
        stack: dict[str, Any] = (await self._cloud.call("GET", self._path))["stack"]
        if stack["stack_status"].endswith("_FAILED"):
            raise Refused("Stack", stack["stack_status_reason"])
        return stack if stack["stack_status"] == f"{action}_COMPLETE" else None

    async def _wait_for_page(self, address: str) -> None:
        async def page_is_served() -> bool | None:
            try:
                reply = await Client(f"http://{address}").call("GET", "/")
            except (OSError, RingstackError):
                return None
            return True if reply.status == 200 and b"hello from server" in reply.body else None

        await poll_until(page_is_served, f"waiting for the page at {address}", STEP_TIMEOUT_S)

    async def remove(self) -> None:
        """Delete the stack and wait until it is gone."""
        if not self._path:
            return

        async def gone() -> bool | None:
            try:
                return True if await self._stack_if_complete("DELETE") else None
            except NotFound:
                return True

        with step("stack and all its resources deleted"):
            await self._cloud.call("DELETE", self._path)
            await poll_until(gone, "stack deletion", 2 * STEP_TIMEOUT_S)
