"""Programs that people manage stacks with: the functional tests of Heat's client, Terraform, Ansible, and both SDKs."""

from __future__ import annotations

import json
import shutil
import tempfile
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError, WaiterError

from tests.api import test_ansible
from tests.api.test_block_openstack import connection_of
from tests.api.test_orchestration import TEMPLATE, cloud, tools
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

__all__ = ["cloud", "tools"]
pytestmark = [pytest.mark.slow, pytest.mark.long]
PROGRAMS = Path(__file__).parent / "programs"
HOME = Path(tempfile.gettempdir()) / "ringstack-stack-programs"
PROVIDER = "github.com/terraform-provider-openstack/terraform-provider-openstack/v3@v3.4.0"
TERRAFORM = shutil.which("tofu") or shutil.which("terraform")
QUICKLY = {"Delay": 1, "MaxAttempts": 120}


def test_the_functional_tests_of_heats_client(cloud: RunningCloud, tools: Path) -> None:
    """All of them, with `heat` and with `openstack`."""
    told = (f"OS_HEATCLIENT_EXEC_DIR={tools}", f"OS_TENANT_NAME={cloud.env['OS_PROJECT_NAME']}")
    done = cloud.run("env", *told, tools / "python", Path(__file__).with_name("heat_client.py"))
    assert "Ran 38 tests" in done.stderr
    assert done.stderr.endswith("\nOK\n")


@pytest.mark.skipif(
    not (TERRAFORM and shutil.which("go")), reason="needs go, and tofu or terraform"
)
def test_terraform_finds_a_stack_as_it_left_it(cloud: RunningCloud, tmp_path: Path) -> None:
    """A second plan is empty, a changed one changes, one that was forgotten is imported, and nothing is left behind."""
    (tmp_path / "terraform-provider-openstack").symlink_to(tool_install.go(HOME, PROVIDER))
    own = f'"terraform-provider-openstack/openstack" = "{tmp_path}"'
    (tmp_path / "rc").write_text(f"provider_installation {{\ndev_overrides {{\n{own}\n}}\n}}\n")
    shutil.copy(PROGRAMS / "stack.tf", tmp_path)

    def terraform(size: int, *words: str) -> str:
        told = (f"TF_CLI_CONFIG_FILE={tmp_path / 'rc'}", f"TF_VAR_size={size}", "TF_INPUT=0")
        return cloud.run("env", *told, str(TERRAFORM), *words, cwd=tmp_path).stdout

    def sizes() -> list[str]:
        return cloud.run("openstack", "volume", "list", "-f", "value", "-c", "Size").stdout.split()

    for size in (1, 2):
        terraform(size, "apply", "-auto-approve")
        terraform(size, "plan", "-detailed-exitcode")  # fails when there is something to change
        assert sizes() == [str(size)]
    made, name = terraform(2, "output", "-raw", "id"), "openstack_orchestration_stack_v1.one"
    terraform(2, "state", "rm", name)
    terraform(2, "import", name, made)
    terraform(2, "apply", "-auto-approve")  # the provider reads no templates: it gives them again
    terraform(2, "plan", "-detailed-exitcode")
    assert terraform(2, "output", "-raw", "id") == made
    terraform(2, "destroy", "-auto-approve")
    assert sizes() == []


def test_ansible_makes_changes_and_removes_a_stack(cloud: RunningCloud, tmp_path: Path) -> None:
    """The playbook judges what it is told."""
    commands = tool_install.environment(test_ansible.VENV, *test_ansible.PACKAGES)
    (tmp_path / "stack.yaml").write_text(TEMPLATE)
    shutil.copy(PROGRAMS / "stack.yml", tmp_path)
    here = (
        "-i",
        "localhost,",
        "-c",
        "local",
        "-e",
        f"ansible_python_interpreter={commands}/python",
    )
    cloud.run(commands / "ansible-playbook", *here, "stack.yml", cwd=tmp_path)


@pytest.mark.filterwarnings("ignore")  # of what the SDK will drop one day
def test_the_openstack_sdk_manages_stacks(cloud: RunningCloud) -> None:
    """With its own ways to wait, and in pages."""
    with connection_of(cloud) as connection:
        heat: Any = connection.orchestration
        template = {
            "heat_template_version": "2018-08-31",
            "parameters": {"word": {"type": "string", "default": "first"}},
            "resources": {"one": {"type": "OS::Heat::Value", "properties": {"value": {"get_param": "word"}}}},
            "outputs": {"word": {"value": {"get_attr": ["one", "value"]}}},
        }  # fmt: skip
        assert "word" in heat.validate_template(template, ignore_errors="99001").parameters
        made = [heat.create_stack(name=name, template=template, tags=name) for name in "abc"]
        for one in made:
            heat.wait_for_status(one, "CREATE_COMPLETE", ["CREATE_FAILED"], interval=0.2)
        assert [one.name for one in heat.stacks(limit=2)] == ["c", "b", "a"]
        assert [one.name for one in heat.stacks(tags="a")] == ["a"]
        assert [one.name for one in heat.stacks(any_tags="a,b")] == ["b", "a"]
        first = heat.find_stack("a")
        heat.update_stack(first, template=template, parameters={"word": "second"})
        heat.wait_for_status(first, "UPDATE_COMPLETE", ["UPDATE_FAILED"], interval=0.2)
        assert heat.get_stack(first.id).outputs[0]["output_value"] == "second"
        assert [one.name for one in heat.resources(first)] == ["one"]
        assert heat.get_stack_template(first).resources == template["resources"]
        assert heat.get_stack_environment(first).parameters == {"word": "second"}
        assert heat.get_stack_files(first) == {}
        assert "one" in heat.export_stack(first)["resources"]
        ended = heat.stack_events(first, resource_name="one", resource_status="COMPLETE")
        assert [one.resource_status for one in ended] == ["CREATE_COMPLETE", "UPDATE_COMPLETE"]
        for verb in ("check", "suspend", "resume"):
            getattr(heat, f"{verb}_stack")(first)
            heat.wait_for_status(heat.get_stack(first.id), f"{verb.upper()}_COMPLETE", interval=0.2)
        for one in made:
            heat.delete_stack(one)
            heat.wait_for_delete(one, interval=0.2)
        assert list(heat.stacks()) == []


def test_boto3_waits_for_stacks_and_turns_pages(cloud: RunningCloud) -> None:
    """All its waiters but that for imports, and all its paginators of actions that are built."""
    env = cloud.env
    aws = boto3.client(
        "cloudformation",
        endpoint_url=env["AWS_ENDPOINT_URL_CLOUDFORMATION"],
        region_name=env["AWS_REGION"],
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
    )

    def body(*, fail: bool = False, **more: Any) -> dict[str, str]:
        one = {"Type": "OS::Heat::TestResource", "Properties": {"fail": fail}}
        told = {"Name": {"Value": {"Ref": "Bucket"}, "Export": {"Name": "bucket"}}}
        several = {"Bucket": {"Type": "AWS::S3::Bucket"}, "One": one, **more}
        return {"TemplateBody": json.dumps({"Resources": several, "Outputs": told})}

    def wait(name: str, **given: str) -> None:
        aws.get_waiter(name).wait(WaiterConfig=QUICKLY, **given)

    def found(action: str, key: str, **given: str) -> list[Any]:
        return list(aws.get_paginator(action).paginate(**given).search(key))

    named = {"StackName": "waited"}
    aws.create_stack(**named, **body(fail=True))
    with pytest.raises(WaiterError, match="terminal failure"):
        wait("stack_create_complete", **named)
    aws.delete_stack(**named)
    wait("stack_delete_complete", **named)
    arn = aws.create_stack(**named, **body())["StackId"]
    wait("stack_exists", **named)
    wait("stack_create_complete", StackName=arn)
    with pytest.raises(ClientError, match="No updates are to be performed"):
        aws.update_stack(**named, **body())
    aws.update_stack(**named, **body(fail=True))
    wait("stack_rollback_complete", **named)
    change = {**named, "ChangeSetName": "more"}
    aws.create_change_set(**change, **body(Other={"Type": "AWS::S3::Bucket"}))
    wait("change_set_create_complete", **change)
    assert found("describe_change_set", "Changes[].ResourceChange.Action", **change) == ["Add"]
    assert found("list_change_sets", "Summaries[].ChangeSetName", **named) == ["more"]
    aws.execute_change_set(**change)
    wait("stack_update_complete", **named)
    assert arn in found("describe_stacks", "Stacks[].StackId")
    assert arn in found("list_stacks", "StackSummaries[].StackId")
    assert len(found("list_stack_resources", "StackResourceSummaries", **named)) == 3
    assert found("list_exports", "Exports[].Name") == ["bucket"]
    events = found("describe_stack_events", "StackEvents[].ResourceStatus", **named)
    assert (events[0], events[-1]) == ("UPDATE_COMPLETE", "CREATE_IN_PROGRESS")
    assert "UPDATE_ROLLBACK_COMPLETE" in events
    aws.delete_stack(**named)
    wait("stack_delete_complete", StackName=arn)
    aws.close()
