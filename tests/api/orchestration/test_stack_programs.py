"""Stack management tests with Heat's client, Terraform, Ansible and both SDKs."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError, WaiterError

from tests.api.client_programs import (
    ANSIBLE_OPENSTACK_PACKAGES,
    ANSIBLE_OPENSTACK_VENV,
    PROGRAMS,
    PROVIDER,
    PROVIDER_DIR,
)
from tests.api.orchestration.orchestration_cloud import TEMPLATE, cloud, tools
from tests.api.sdk_clients import connect_as_admin
from tests.support import figures, tool_install
from tests.support.running_cloud import RunningCloud

__all__ = ["cloud", "tools"]
pytestmark = [pytest.mark.slow, pytest.mark.long]
WAITER_CONFIG = {"Delay": 1, "MaxAttempts": 120}


def test_heatclient_functional_tests_pass(cloud: RunningCloud, tools: Path) -> None:
    """The tests use both the `heat` and `openstack` commands."""
    variables = (
        f"OS_HEATCLIENT_EXEC_DIR={tools}",
        f"OS_TENANT_NAME={cloud.env['OS_PROJECT_NAME']}",
    )
    result = cloud.run(
        "env", *variables, tools / "python", Path(__file__).with_name("heat_client.py")
    )
    figures.check_summary("python-heatclient", result.stderr)


def test_terraform_stack_has_no_drift(cloud: RunningCloud, tmp_path: Path) -> None:
    """A second plan is empty, a change applies, import works and destroy leaves nothing."""
    (tmp_path / "terraform-provider-openstack").symlink_to(tool_install.go(PROVIDER_DIR, PROVIDER))
    override = f'"terraform-provider-openstack/openstack" = "{tmp_path}"'
    (tmp_path / "rc").write_text(
        f"provider_installation {{\ndev_overrides {{\n{override}\n}}\n}}\n"
    )
    shutil.copy(PROGRAMS / "stack.tf", tmp_path)

    def terraform(size: int, *words: str) -> str:
        variables = (f"TF_CLI_CONFIG_FILE={tmp_path / 'rc'}", f"TF_VAR_size={size}", "TF_INPUT=0")
        return cloud.run(
            "env", *variables, tool_install.program("tofu", "opentofu"), *words, cwd=tmp_path
        ).stdout

    def sizes() -> list[str]:
        return cloud.run("openstack", "volume", "list", "-f", "value", "-c", "Size").stdout.split()

    for size in (1, 2):
        terraform(size, "apply", "-auto-approve")
        terraform(size, "plan", "-detailed-exitcode")  # Fails if changes are pending.
        assert sizes() == [str(size)]
    stack_id, name = terraform(2, "output", "-raw", "id"), "openstack_orchestration_stack_v1.one"
    terraform(2, "state", "rm", name)
    terraform(2, "import", name, stack_id)
    # The provider does not import templates, so it resends them.
    terraform(2, "apply", "-auto-approve")
    terraform(2, "plan", "-detailed-exitcode")
    assert terraform(2, "output", "-raw", "id") == stack_id
    terraform(2, "destroy", "-auto-approve")
    assert sizes() == []


def test_ansible_creates_updates_and_deletes_stack(cloud: RunningCloud, tmp_path: Path) -> None:
    """The assertions are in the playbook."""
    commands = tool_install.environment(ANSIBLE_OPENSTACK_VENV, *ANSIBLE_OPENSTACK_PACKAGES)
    (tmp_path / "stack.yaml").write_text(TEMPLATE)
    shutil.copy(PROGRAMS / "stack.yml", tmp_path)
    local_args = (
        "-i",
        "localhost,",
        "-c",
        "local",
        "-e",
        f"ansible_python_interpreter={commands}/python",
    )
    cloud.run(commands / "ansible-playbook", *local_args, "stack.yml", cwd=tmp_path)


@pytest.mark.filterwarnings("ignore")  # The SDK's deprecation warnings.
def test_openstacksdk_manages_stacks(cloud: RunningCloud) -> None:
    """Uses the SDK's waiters and pagination."""
    with connect_as_admin(cloud) as connection:
        heat: Any = connection.orchestration
        template = {
            "heat_template_version": "2018-08-31",
            "parameters": {"word": {"type": "string", "default": "first"}},
            "resources": {
                "one": {"type": "OS::Heat::Value", "properties": {"value": {"get_param": "word"}}}
            },
            "outputs": {"word": {"value": {"get_attr": ["one", "value"]}}},
        }  # fmt: skip
        assert "word" in heat.validate_template(template, ignore_errors="99001").parameters
        created = [heat.create_stack(name=name, template=template, tags=name) for name in "abc"]
        for stack in created:
            heat.wait_for_status(stack, "CREATE_COMPLETE", ["CREATE_FAILED"], interval=0.2)
        assert [listed.name for listed in heat.stacks(limit=2)] == ["c", "b", "a"]
        assert [listed.name for listed in heat.stacks(tags="a")] == ["a"]
        assert [listed.name for listed in heat.stacks(any_tags="a,b")] == ["b", "a"]
        first = heat.find_stack("a")
        heat.update_stack(first, template=template, parameters={"word": "second"})
        heat.wait_for_status(first, "UPDATE_COMPLETE", ["UPDATE_FAILED"], interval=0.2)
        assert heat.get_stack(first.id).outputs[0]["output_value"] == "second"
        assert [resource.name for resource in heat.resources(first)] == ["one"]
        assert heat.get_stack_template(first).resources == template["resources"]
        assert heat.get_stack_environment(first).parameters == {"word": "second"}
        assert heat.get_stack_files(first) == {}
        assert "one" in heat.export_stack(first)["resources"]
        completed_events = heat.stack_events(first, resource_name="one", resource_status="COMPLETE")
        assert [event.resource_status for event in completed_events] == [
            "CREATE_COMPLETE",
            "UPDATE_COMPLETE",
        ]
        for verb in ("check", "suspend", "resume"):
            getattr(heat, f"{verb}_stack")(first)
            heat.wait_for_status(heat.get_stack(first.id), f"{verb.upper()}_COMPLETE", interval=0.2)
        for stack in created:
            heat.delete_stack(stack)
            heat.wait_for_delete(stack, interval=0.2)
        assert list(heat.stacks()) == []


def test_boto3_stack_waiters_and_paginators(cloud: RunningCloud) -> None:
    """Covers all waiters except import, and the paginators of all implemented actions."""
    env = cloud.env
    aws = boto3.client(
        "cloudformation",
        endpoint_url=env["AWS_ENDPOINT_URL_CLOUDFORMATION"],
        region_name=env["AWS_REGION"],
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
    )

    def body(*, fail: bool = False, **more: Any) -> dict[str, str]:
        resource = {"Type": "OS::Heat::TestResource", "Properties": {"fail": fail}}
        outputs = {"Name": {"Value": {"Ref": "Bucket"}, "Export": {"Name": "bucket"}}}
        resources = {"Bucket": {"Type": "AWS::S3::Bucket"}, "One": resource, **more}
        return {"TemplateBody": json.dumps({"Resources": resources, "Outputs": outputs})}

    def wait(name: str, **arguments: str) -> None:
        aws.get_waiter(name).wait(WaiterConfig=WAITER_CONFIG, **arguments)

    def paginate(action: str, key: str, **arguments: str) -> list[Any]:
        return list(aws.get_paginator(action).paginate(**arguments).search(key))

    stack_args = {"StackName": "waited"}
    aws.create_stack(**stack_args, **body(fail=True))
    with pytest.raises(WaiterError, match="terminal failure"):
        wait("stack_create_complete", **stack_args)
    aws.delete_stack(**stack_args)
    wait("stack_delete_complete", **stack_args)
    arn = aws.create_stack(**stack_args, **body())["StackId"]
    wait("stack_exists", **stack_args)
    wait("stack_create_complete", StackName=arn)
    with pytest.raises(ClientError, match="No updates are to be performed"):
        aws.update_stack(**stack_args, **body())
    aws.update_stack(**stack_args, **body(fail=True))
    wait("stack_rollback_complete", **stack_args)
    change = {**stack_args, "ChangeSetName": "more"}
    aws.create_change_set(**change, **body(Other={"Type": "AWS::S3::Bucket"}))
    wait("change_set_create_complete", **change)
    assert paginate("describe_change_set", "Changes[].ResourceChange.Action", **change) == ["Add"]
    assert paginate("list_change_sets", "Summaries[].ChangeSetName", **stack_args) == ["more"]
    aws.execute_change_set(**change)
    wait("stack_update_complete", **stack_args)
    assert arn in paginate("describe_stacks", "Stacks[].StackId")
    assert arn in paginate("list_stacks", "StackSummaries[].StackId")
    assert len(paginate("list_stack_resources", "StackResourceSummaries", **stack_args)) == 3
    assert paginate("list_exports", "Exports[].Name") == ["bucket"]
    events = paginate("describe_stack_events", "StackEvents[].ResourceStatus", **stack_args)
    assert (events[0], events[-1]) == ("UPDATE_COMPLETE", "CREATE_IN_PROGRESS")
    assert "UPDATE_ROLLBACK_COMPLETE" in events
    aws.delete_stack(**stack_args)
    wait("stack_delete_complete", StackName=arn)
    aws.close()
