"""Tests of a cloud with Heat's clients and heat-tempest-plugin's API tests."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.api.orchestration.orchestration_cloud import TEMPLATE, cloud, tools
from tests.support import figures
from tests.support.running_cloud import RunningCloud

__all__ = ["cloud", "tools"]

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_heat_api_suite_passes(cloud: RunningCloud, tools: Path) -> None:
    """Runs all gabbi tests of heat-tempest-plugin."""
    env = cloud.env | {"PREFIX": "gabbi"}
    for name, field in (("OS_TOKEN", "id"), ("PROJECT", "project_id")):
        result = cloud.run(tools / "openstack", "token", "issue", "-f", "value", "-c", field)
        env[name] = result.stdout.strip()
    apis = env["OS_AUTH_URL"].removesuffix("/identity/v3")
    env["URL"] = f"{apis}/orchestration/v1/{env['PROJECT']}"
    script = Path(__file__).with_name("heat_gabbi.py")
    process = subprocess.run(
        [tools / "python", script],
        check=False,
        env={**os.environ, **env},
        capture_output=True,
        text=True,
    )
    print(process.stderr[-20_000:], file=sys.stderr)
    assert process.returncode == 0
    figures.check_summary("heat-tempest-plugin, gabbi", process.stderr)


def test_aws_cli_deploys_stacks(cloud: RunningCloud, tools: Path) -> None:
    """A second deployment of the same template finds no changes."""
    openstack = partial(cloud.run, tools / "openstack")
    openstack("network", "create", "--external", "outer")
    openstack("subnet", "create", "--network", "outer", "--subnet-range", "203.0.113.0/24", "a")
    template = Path(__file__).parents[3] / "docs" / "examples" / "vpc.yaml"
    deploy = ("aws", "cloudformation", "deploy", "--template-file", template, "--stack-name", "web")
    assert "Successfully created" in cloud.run(*deploy).stdout
    again = cloud.run(*deploy, "--no-fail-on-empty-changeset")
    assert "No changes to deploy" in again.stdout
    other = cloud.run(*deploy, "--parameter-overrides", "Range=10.41.0.0/16")
    assert "Successfully" in other.stdout
    query_args = ("--query", "Stacks[0].StackStatus", "--output", "text")
    described = cloud.run(
        "aws", "cloudformation", "describe-stacks", "--stack-name", "web", *query_args
    )
    assert described.stdout.strip() == "UPDATE_COMPLETE"
    cloud.run("aws", "cloudformation", "delete-stack", "--stack-name", "web")
    cloud.run("aws", "cloudformation", "wait", "stack-delete-complete", "--stack-name", "web")


def test_openstack_cli_manages_stacks(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """Covers create, resource list, dry run, update and delete."""
    template = tmp_path / "template.yaml"
    template.write_text(TEMPLATE)

    def stack(*words: str) -> str:
        return cloud.run(tools / "openstack", "stack", *words).stdout

    stack("create", "-t", str(template), "--wait", "one")
    assert "OS::Neutron::Net" in stack("resource", "list", "one")
    change = ("update", "-t", str(template), "--parameter", "size=2")
    assert '"size"' in stack(*change, "--dry-run", "one")
    assert "UPDATE_COMPLETE" in stack(*change, "--wait", "one")
    volumes = cloud.run(tools / "openstack", "volume", "list", "-f", "value", "-c", "Size").stdout
    assert volumes.split() == ["2"]
    stack("delete", "--yes", "--wait", "one")
    assert cloud.run(tools / "openstack", "volume", "list", "-f", "value").stdout.strip() == ""


FULL_TEMPLATE = """heat_template_version: 2018-08-31
parameters: {word: {type: string, default: first}}
resources:
  text: {type: OS::Heat::SoftwareConfig, properties: {config: {get_param: word}}}
  disk: {type: OS::Cinder::Volume, properties: {size: 1, description: {get_param: word}}}
  handle: {type: OS::Heat::WaitConditionHandle}
outputs:
  disk: {value: {get_resource: disk}}
"""
HOOK = "resource_registry: {resources: {text: {hooks: pre-create}}}"


def test_all_heatclient_commands(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """Runs all 49 commands in a realistic sequence."""
    template, hook, text = (tmp_path / name for name in ("all.yaml", "hook.yaml", "text.sh"))
    template.write_text(FULL_TEMPLATE)
    hook.write_text(HOOK)
    text.write_text("echo hello")
    used = set()

    def run_command(command: str, *words: str | Path, value: str = "") -> str:
        used.add(command)
        format_args = ("-f", "value", "-c", value) if value else ()
        return cloud.run(tools / "openstack", *command.split(), *format_args, *words).stdout.strip()

    def wait_for_output(expected: str, command: str, *words: str | Path, value: str = "") -> None:
        attempts = 0
        while expected not in (output := run_command(command, *words, value=value)):
            attempts += 1
            assert attempts < 60, output

    assert run_command("orchestration build info")
    assert "OS::Heat::Value" in run_command("orchestration resource type list")
    assert "properties" in run_command("orchestration resource type show", "OS::Heat::Value")
    assert " up " in run_command("orchestration service list")
    newest = "heat_template_version.2018-08-31"
    assert newest in run_command("orchestration template version list")
    assert "get_param" in run_command("orchestration template function list", newest)
    assert "word" in run_command("orchestration template validate", "-t", template)

    run_command("stack create", "-t", template, "-e", hook, "all")
    wait_for_output("text", "stack hook poll", "all")
    run_command("stack hook clear", "all", "text")
    wait_for_output("CREATE_COMPLETE", "stack show", "all", value="stack_status")
    assert "all" in run_command("stack list")
    assert "hooks" in run_command("stack environment show", "all")
    run_command("stack file list", "all")
    assert "OS::Cinder::Volume" in run_command("stack template show", "all")
    disk = run_command("stack output show", "all", "disk", value="output_value")
    assert "disk" in run_command("stack output list", "all")
    assert disk in run_command("stack resource list", "all")
    assert disk in run_command("stack resource show", "all", "disk")
    run_command("stack resource metadata", "all", "handle")
    run_command(
        "stack resource signal", "all", "handle", "--data", '{"status": "SUCCESS", "id": "1"}'
    )
    events = run_command("stack event list", "all", "--format", "json")
    event = next(entry for entry in json.loads(events) if entry["resource_name"] == "disk")
    assert disk in run_command("stack event show", "all", "disk", event["id"])
    run_command("stack resource mark unhealthy", "all", "text", "it looks odd")
    assert run_command("stack failures list", "all") != disk

    run_command("stack update", "--wait", "-t", template, "--parameter", "word=second", "all")
    run_command("stack check", "--wait", "all")
    run_command("stack suspend", "--wait", "all")
    run_command("stack resume", "--wait", "all")
    snapshot = run_command("stack snapshot create", "--name", "kept", "all", value="ID")
    wait_for_output("COMPLETE", "stack snapshot show", "all", snapshot, value="status")
    assert "kept" in run_command("stack snapshot list", "all")
    run_command("stack snapshot restore", "all", snapshot)
    wait_for_output("RESTORE_COMPLETE", "stack show", "all", value="stack_status")
    run_command("stack snapshot delete", "-y", "all", snapshot)
    # Recreated from a backup.
    disk = run_command("stack output show", "all", "disk", value="output_value")
    exported = tmp_path / "exported.json"
    run_command("stack export", "--output-file", exported, "all")
    assert disk in exported.read_text()
    abandoned = tmp_path / "kept.json"
    run_command("stack abandon", "--output-file", abandoned, "all")
    run_command("stack adopt", "--adopt-file", abandoned, "--wait", "again")
    assert run_command("stack output show", "again", "disk", value="output_value") == disk
    run_command("stack update", "-t", template, "-e", hook, "--parameter", "word=third", "again")
    cloud.run(tools / "openstack", "stack", "cancel", "again", check=False)
    used.add("stack cancel")
    run_command("stack delete", "--yes", "--wait", "again")

    arguments = ("--config-file", text, "greeting", "--format", "json")
    config = json.loads(run_command("software config create", *arguments))["id"]
    assert "greeting" in run_command("software config list")
    assert "hello" in run_command("software config show", config)
    server = "11111111-2222-3333-4444-555555555555"
    arguments = ("--config", config, "--server", server, "--signal-transport", "NO_SIGNAL")
    output = run_command("software deployment create", *arguments, "one", "--format", "json")
    deployment_id = json.loads(output)["id"]
    assert deployment_id in run_command("software deployment list")
    assert server in run_command("software deployment show", deployment_id)
    run_command("software deployment output show", "--all", deployment_id)
    assert "hello" in run_command("software deployment metadata show", server)
    run_command("software deployment delete", deployment_id)
    run_command("software config delete", config)
    assert len(used) == 49, sorted(used)
