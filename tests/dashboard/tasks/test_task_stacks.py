"""Browser tests of creating, updating and deleting stacks."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from tests.dashboard.cloud_resources import LIST_PATHS, CloudResources, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.long]
TEMPLATE = """heat_template_version: 2018-08-31
description: Settings of an application
parameters:
  tier: {type: string, label: Tier, default: test, constraints: [{allowed_values: [test, live]}]}
  password: {type: string, label: Database password, hidden: true}
resources:
  settings: {type: OS::Heat::Value, properties: {value: {get_param: tier}}}
outputs:
  password: {value: {get_param: password}}
  script: {value: {get_file: scripts/setup.sh}}
"""


def open_creation_form(page: Any) -> None:
    page.get_by_role("link", name="Stacks").first.click()
    page.get_by_role("link", name="Create stack").click()


def finished_stack(page: Any, resources: CloudResources, name: str) -> dict[str, Any]:
    """Wait for the stack's page and the end of its operation, and return the stack."""
    page.get_by_role("heading", name=name, exact=True, level=1).wait_for()
    resources.settle("stack")
    path = f"{LIST_PATHS['stack']}/{name}/{resources.id_of('stack', name)}"
    stack: dict[str, Any] = resources.api_request("GET", path)["stack"]
    assert stack["stack_status"].endswith("_COMPLETE"), stack["stack_status_reason"]
    page.get_by_text(stack["stack_status_reason"]).wait_for()
    return stack


def delete_stack(page: Any, resources: CloudResources, name: str, resource_type: str) -> None:
    page.get_by_role("button", name="Delete…").click()
    page.get_by_role("row", name=f"{resource_type} Delete").wait_for()
    page.get_by_role("button", name="Delete", exact=True).click()
    wait_until(lambda: name not in {stack["name"] for stack in resources.all("stack")})
    assert name not in {stack["name"] for stack in resources.all("stack")}


def test_web_server_example_serves_a_page(page: Any, resources: CloudResources) -> None:
    open_creation_form(page)
    page.get_by_role("link", name="Web server").click()
    page.get_by_label("Stack name").fill("example-web")
    page.get_by_role("button", name="Create stack").click()
    [output] = finished_stack(page, resources, "example-web")["outputs"]
    assert page.get_by_role("link", name=output["output_value"]).is_visible()
    with urlopen(output["output_value"], timeout=60) as response:
        assert response.read() == b"Hello from example-web\n"
    link = page.get_by_role("link", name="server", exact=True).get_attribute("href")
    assert link == f"/console/server/{resources.id_of('server', 'example-web')}"
    delete_stack(page, resources, "example-web", "OS::Nova::Server")


def test_network_example_creates_a_network(page: Any, resources: CloudResources) -> None:
    open_creation_form(page)
    page.get_by_role("link", name="Network A private").click()
    page.get_by_label("Stack name").fill("example-network")
    page.get_by_label("CIDR").fill("10.31.0.0")
    page.get_by_role("button", name="Create stack").click()
    assert "CIDR: Enter an address range" in page.get_by_role("alert").inner_text()
    page.get_by_label("CIDR").fill("10.31.0.0/24")
    page.get_by_role("button", name="Create stack").click()
    finished_stack(page, resources, "example-network")
    assert "10.31.0.0/24" in {subnet["cidr"] for subnet in resources.all("subnet")}
    delete_stack(page, resources, "example-network", "OS::Neutron::Net")


def test_uploaded_template_is_created_and_updated(
    page: Any, resources: CloudResources, tmp_path: Path
) -> None:
    (tmp_path / "app.yaml").write_text(TEMPLATE)
    (tmp_path / "setup.sh").write_text("#!/bin/sh\necho ü\n")
    open_creation_form(page)
    page.get_by_label("Template file").set_input_files(tmp_path / "app.yaml")
    page.get_by_label("Additional files").set_input_files(tmp_path / "setup.sh")
    page.get_by_role("button", name="Continue").click()
    page.get_by_label("Stack name").fill("uploaded")
    page.get_by_label("Database password").fill("open sesame")
    page.get_by_role("button", name="Create stack").click()
    finished_stack(page, resources, "uploaded")

    page.get_by_role("link", name="Update stack").click()
    page.get_by_label("Tier").select_option("live")
    page.get_by_role("button", name="Preview changes").click()
    page.get_by_role("row", name="settings OS::Heat::Value Update").wait_for()
    page.get_by_role("button", name="Update stack").click()
    stack = finished_stack(page, resources, "uploaded")
    assert stack["parameters"]["tier"] == "live"
    assert {output["output_key"]: output["output_value"] for output in stack["outputs"]} == {
        "password": "open sesame",
        "script": "#!/bin/sh\necho ü\n",
    }
    page.get_by_role("link", name="Template", exact=True).click()
    page.get_by_text("get_file: scripts/setup.sh").wait_for()
    delete_stack(page, resources, "uploaded", "OS::Heat::Value")
