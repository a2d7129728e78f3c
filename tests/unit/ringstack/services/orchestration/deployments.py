"""A stack with a software deployment."""

from __future__ import annotations

import base64
import re
from typing import Any

from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of

SIGNAL_URL = re.compile(r"http://169\.254\.169\.254(/signal/[^\"\\ ]+)")


def deployment_template(**more: Any) -> dict[str, Any]:
    """Return a template with a server, its agent and a script deployment."""
    config = resource(
        "OS::Heat::SoftwareConfig",
        group="script",
        config="#!/bin/sh\necho $word",
        inputs=[{"name": "word", "default": "a"}],
        outputs=[{"name": "result"}],
    )
    properties = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    server = resource("OS::Nova::Server", user_data_format="SOFTWARE_CONFIG", **properties)
    references = {"config": {"get_resource": "config"}, "server": {"get_resource": "server"}}
    deployment = resource("OS::Heat::SoftwareDeployment", **references, **more)
    outputs = {"result": {"get_attr": ["deployment", "result"]}}
    return template_of(outputs, config=config, server=server, deployment=deployment)


class Agent:
    """Simulated guest agent that knows only the server's user data."""

    def __init__(self, harness: OrchestrationHarness, server_id: str) -> None:
        self._harness = harness
        encoded = harness.show(server_id)["OS-EXT-SRV-ATTR:user_data"]
        text = base64.b64decode(encoded).decode()
        match = SIGNAL_URL.search(text)
        assert match is not None, text
        self._path = match[1]

    def work(self) -> list[dict[str, Any]]:
        """Return the pending deployments, with their inputs keyed by name."""
        response = self._harness.call("GET", self._path, who=None, prefix="/orchestration").body
        return [
            {**deployment, "inputs": {each["name"]: each["value"] for each in deployment["inputs"]}}
            for deployment in response["deployments"]
        ]

    def answer(self, **result: Any) -> None:
        """Report the result of the last deployment, as `heat-config-notify` does."""
        match = SIGNAL_URL.fullmatch(self.work()[-1]["inputs"]["deploy_signal_id"])
        assert match is not None
        reply = self._harness.call("POST", match[1], result, who=None, prefix="/orchestration")
        assert reply.status == 200


def start_deployment(harness: OrchestrationHarness, stack_template: dict[str, Any]) -> Agent:
    """Create a stack, and return its server's agent once a deployment is pending."""
    harness.stack("POST", "/stacks", {"stack_name": "one", "template": stack_template})
    for _ in range(50):
        harness.reconcile()
        harness.run_until_idle()
        harness.advance_clock(1)
        server_id = harness.resources()["server"]["physical_resource_id"]
        if server_id and Agent(harness, server_id).work():
            break
    return Agent(harness, server_id)
