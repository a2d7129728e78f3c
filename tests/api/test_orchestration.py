"""Heat's own clients and its plugin's API tests against a cloud."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[2] / ".venv" / "heat"
PACKAGES = ("heat-tempest-plugin==3.0.0", "gabbi==4.2.3", "python-heatclient==5.3.0")
TEMPLATE = """heat_template_version: 2018-08-31
parameters: {size: {type: number, default: 1}}
resources:
  network: {type: OS::Neutron::Net}
  disk: {type: OS::Cinder::Volume, properties: {size: {yaql: {expression: $.data, data: {get_param: size}}}}}
outputs:
  disk: {value: {get_resource: disk}}
"""


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("stacks") / "data")
    running.up("--without", "compute")
    yield running
    running.end()


@pytest.fixture(scope="module")
def tools() -> Path:
    """Where Heat's client and tests are."""
    return tool_install.environment(VENV, *PACKAGES, "python-openstackclient")


def test_heats_own_api_tests(cloud: RunningCloud, tools: Path) -> None:
    """The gabbi tests of heat-tempest-plugin, all of them."""
    env = cloud.env | {"PREFIX": "gabbi"}
    for name, field in (("OS_TOKEN", "id"), ("PROJECT", "project_id")):
        told = cloud.run(tools / "openstack", "token", "issue", "-f", "value", "-c", field)
        env[name] = told.stdout.strip()
    apis = env["OS_AUTH_URL"].removesuffix("/identity/v3")
    env["URL"] = f"{apis}/orchestration/v1/{env['PROJECT']}"
    script = Path(__file__).with_name("heat_gabbi.py")
    done = subprocess.run(
        [tools / "python", script],
        check=False,
        env={**os.environ, **env},
        capture_output=True,
        text=True,
    )
    print(done.stderr[-20_000:], file=sys.stderr)
    assert done.returncode == 0
    assert "Ran 47 tests" in done.stderr


def test_the_aws_command_deploys_stacks(cloud: RunningCloud, tools: Path) -> None:
    """Twice, of which the second finds no changes."""
    openstack = partial(cloud.run, tools / "openstack")
    openstack("network", "create", "--external", "outer")
    openstack("subnet", "create", "--network", "outer", "--subnet-range", "203.0.113.0/24", "a")
    template = Path(__file__).parents[2] / "docs" / "examples" / "vpc.yaml"
    deploy = ("aws", "cloudformation", "deploy", "--template-file", template, "--stack-name", "web")
    assert "Successfully created" in cloud.run(*deploy).stdout
    again = cloud.run(*deploy, "--no-fail-on-empty-changeset")
    assert "No changes to deploy" in again.stdout
    other = cloud.run(*deploy, "--parameter-overrides", "Range=10.41.0.0/16")
    assert "Successfully" in other.stdout
    asked = ("--query", "Stacks[0].StackStatus", "--output", "text")
    shown = cloud.run("aws", "cloudformation", "describe-stacks", "--stack-name", "web", *asked)
    assert shown.stdout.strip() == "UPDATE_COMPLETE"
    cloud.run("aws", "cloudformation", "delete-stack", "--stack-name", "web")
    cloud.run("aws", "cloudformation", "wait", "stack-delete-complete", "--stack-name", "web")


def test_the_openstack_command_manages_stacks(
    cloud: RunningCloud, tools: Path, tmp_path: Path
) -> None:
    """Made, previewed, changed, looked at, removed."""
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


EVERYTHING = """heat_template_version: 2018-08-31
parameters: {word: {type: string, default: first}}
resources:
  text: {type: OS::Heat::SoftwareConfig, properties: {config: {get_param: word}}}
  disk: {type: OS::Cinder::Volume, properties: {size: 1, description: {get_param: word}}}
  handle: {type: OS::Heat::WaitConditionHandle}
outputs:
  disk: {value: {get_resource: disk}}
"""
HOOK = "resource_registry: {resources: {text: {hooks: pre-create}}}"


def test_every_command_of_heats_client(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """All 49 of them, as somebody would use them."""
    template, hook, text = (tmp_path / name for name in ("all.yaml", "hook.yaml", "text.sh"))
    template.write_text(EVERYTHING)
    hook.write_text(HOOK)
    text.write_text("echo hello")
    used = set()

    def ask(command: str, *words: str | Path, value: str = "") -> str:
        used.add(command)
        wanted = ("-f", "value", "-c", value) if value else ()
        return cloud.run(tools / "openstack", *command.split(), *wanted, *words).stdout.strip()

    def until(wanted: str, command: str, *words: str | Path, value: str = "") -> None:
        looks = 0
        while wanted not in (told := ask(command, *words, value=value)):
            looks += 1
            assert looks < 60, told

    assert ask("orchestration build info")
    assert "OS::Heat::Value" in ask("orchestration resource type list")
    assert "properties" in ask("orchestration resource type show", "OS::Heat::Value")
    assert " up " in ask("orchestration service list")
    newest = "heat_template_version.2018-08-31"
    assert newest in ask("orchestration template version list")
    assert "get_param" in ask("orchestration template function list", newest)
    assert "word" in ask("orchestration template validate", "-t", template)

    ask("stack create", "-t", template, "-e", hook, "all")
    until("text", "stack hook poll", "all")
    ask("stack hook clear", "all", "text")
    until("CREATE_COMPLETE", "stack show", "all", value="stack_status")
    assert "all" in ask("stack list")
    assert "hooks" in ask("stack environment show", "all")
    ask("stack file list", "all")
    assert "OS::Cinder::Volume" in ask("stack template show", "all")
    disk = ask("stack output show", "all", "disk", value="output_value")
    assert "disk" in ask("stack output list", "all")
    assert disk in ask("stack resource list", "all")
    assert disk in ask("stack resource show", "all", "disk")
    ask("stack resource metadata", "all", "handle")
    ask("stack resource signal", "all", "handle", "--data", '{"status": "SUCCESS", "id": "1"}')
    events = ask("stack event list", "all", "--format", "json")
    event = next(one for one in json.loads(events) if one["resource_name"] == "disk")
    assert disk in ask("stack event show", "all", "disk", event["id"])
    ask("stack resource mark unhealthy", "all", "text", "it looks odd")
    assert ask("stack failures list", "all") != disk

    ask("stack update", "--wait", "-t", template, "--parameter", "word=second", "all")
    ask("stack check", "--wait", "all")
    ask("stack suspend", "--wait", "all")
    ask("stack resume", "--wait", "all")
    snapshot = ask("stack snapshot create", "--name", "kept", "all", value="ID")
    until("COMPLETE", "stack snapshot show", "all", snapshot, value="status")
    assert "kept" in ask("stack snapshot list", "all")
    ask("stack snapshot restore", "all", snapshot)
    until("RESTORE_COMPLETE", "stack show", "all", value="stack_status")
    ask("stack snapshot delete", "-y", "all", snapshot)
    disk = ask("stack output show", "all", "disk", value="output_value")  # made from a backup
    exported = tmp_path / "exported.json"
    ask("stack export", "--output-file", exported, "all")
    assert disk in exported.read_text()
    kept = tmp_path / "kept.json"
    ask("stack abandon", "--output-file", kept, "all")
    ask("stack adopt", "--adopt-file", kept, "--wait", "again")
    assert ask("stack output show", "again", "disk", value="output_value") == disk
    ask("stack update", "-t", template, "-e", hook, "--parameter", "word=third", "again")
    cloud.run(tools / "openstack", "stack", "cancel", "again", check=False)
    used.add("stack cancel")
    ask("stack delete", "--yes", "--wait", "again")

    asked = ("--config-file", text, "greeting", "--format", "json")
    config = json.loads(ask("software config create", *asked))["id"]
    assert "greeting" in ask("software config list")
    assert "hello" in ask("software config show", config)
    server = "11111111-2222-3333-4444-555555555555"
    asked = ("--config", config, "--server", server, "--signal-transport", "NO_SIGNAL")
    told = ask("software deployment create", *asked, "one", "--format", "json")
    made = json.loads(told)["id"]
    assert made in ask("software deployment list")
    assert server in ask("software deployment show", made)
    ask("software deployment output show", "--all", made)
    assert "hello" in ask("software deployment metadata show", server)
    ask("software deployment delete", made)
    ask("software config delete", config)
    assert len(used) == 49, sorted(used)
