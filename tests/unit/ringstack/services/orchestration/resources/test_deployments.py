"""Tests for software deployments, which guest agents fetch and report on."""

from __future__ import annotations

from typing import Any

from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of
from tests.unit.ringstack.services.orchestration.deployments import (
    deployment_template,
    start_deployment,
)


def test_stack_waits_for_deployment_signal(harness: OrchestrationHarness) -> None:
    """The deployment also runs on update and delete if `actions` includes them."""
    all_actions = {"actions": ["CREATE", "UPDATE", "DELETE"]}
    agent = start_deployment(
        harness, deployment_template(input_values={"word": "b", "more": "c"}, **all_actions)
    )
    (deployment,) = agent.work()
    assert (deployment["config"], deployment["group"]) == ("#!/bin/sh\necho $word", "script")
    server = harness.resources()["server"]["physical_resource_id"]
    for path in (
        f"/software_deployments/metadata/{server}",
        f"/software_configs/{deployment['id']}",
    ):
        assert "rsw1." in str(harness.stack("GET", path).body)
        assert "rsw1." not in str(harness.stack("GET", path, who="demo:reader").body)
    expected = {"word": "b", "more": "c", "deploy_action": "CREATE"}
    assert expected.items() <= deployment["inputs"].items()
    assert harness.row()["status"] == "IN_PROGRESS"
    agent.answer(deploy_stdout="b", deploy_status_code=0, result="yes")
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    assert harness.outputs() == {"result": "yes"}
    harness.stack(
        "PUT",
        harness.path(),
        {"template": deployment_template(input_values={"word": "d"}, **all_actions)},
    )
    harness.reconcile()
    (deployment,) = agent.work()
    assert {"word": "d", "deploy_action": "UPDATE"}.items() <= deployment["inputs"].items()
    agent.answer(deploy_status_code=0)
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    harness.stack("DELETE", harness.path())
    harness.reconcile()
    assert agent.work()[0]["inputs"]["deploy_action"] == "DELETE"
    agent.answer(deploy_status_code=0)
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"
    assert harness.stack("GET", "/software_configs").body["software_configs"] == []


def test_preview_treats_rerun_deployment_outputs_as_unknown(harness: OrchestrationHarness) -> None:
    """A resource that uses such an output must not be reported as unchanged."""

    def build(word: str) -> dict[str, Any]:
        stack_template = deployment_template(input_values={"word": word})
        result = {"get_attr": ["deployment", "result"]}
        stack_template["resources"]["user"] = resource("OS::Heat::SoftwareConfig", config=result)
        return stack_template

    start_deployment(harness, build("a")).answer(result="a")
    harness.finish()
    preview = harness.stack("PUT", f"{harness.path()}/preview", {"template": build("b")}).body
    assert [change["resource_name"] for change in preview["resource_changes"]["replaced"]] == [
        "user"
    ]


def test_failed_deployment_fails_the_stack(harness: OrchestrationHarness) -> None:
    """The reason includes the script's exit status."""
    agent = start_deployment(harness, deployment_template())
    agent.answer(deploy_status_code=3, deploy_stderr="no tea")
    stack = harness.wait_for_stack()
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "non-zero status code: 3" in stack["stack_status_reason"]
    assert harness.delete() == "DELETE_COMPLETE"


def test_component_is_deployed_only_for_its_actions(harness: OrchestrationHarness) -> None:
    """The guest hook picks the action's config. Two configs for one action are rejected."""

    def build(*actions: str, **more: Any) -> dict[str, Any]:
        configs = [
            {"actions": [action], "config": f"echo {action}", "tool": "script"}
            for action in actions
        ]
        stack_template = deployment_template(**more)
        stack_template["resources"]["config"] = resource(
            "OS::Heat::SoftwareComponent", configs=configs
        )
        return stack_template

    agent = start_deployment(harness, build("CREATE", "SUSPEND"))
    (deployment,) = agent.work()
    assert (deployment["group"], deployment["inputs"]["deploy_action"]) == ("component", "CREATE")
    assert [entry["config"] for entry in deployment["config"]["configs"]] == [
        "echo CREATE",
        "echo SUSPEND",
    ]
    agent.answer(deploy_status_code=0)
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    updated = build("CREATE", "SUSPEND", input_values={"a": "b"})
    # The component has no UPDATE config.
    assert harness.change(updated)["stack_status"] == "UPDATE_COMPLETE"
    twice = {"stack_name": "two", "template": build("CREATE", "CREATE")}
    assert "one configuration" in str(harness.stack("POST", "/stacks", twice).body)


def test_structured_deployment_group_substitutes_inputs(harness: OrchestrationHarness) -> None:
    """`get_input` is replaced by the input value, and NO_SIGNAL does not wait."""
    config = {"greeting": {"get_input": "word"}, "list": [{"get_input": "none"}]}
    group = resource(
        "OS::Heat::StructuredDeploymentGroup",
        config={"get_resource": "config"},
        servers={"a": "server-a", "b": "server-b"},
        input_values={"word": "hello"},
        signal_transport="NO_SIGNAL",
    )
    stack_template = template_of(
        config=resource("OS::Heat::StructuredConfig", config=config), group=group
    )
    assert harness.create(stack_template)["stack_status"] == "CREATE_COMPLETE"
    for name in ("server-a", "server-b"):
        path = f"/software_deployments/metadata/{name}"
        (metadata,) = harness.stack("GET", path).body["metadata"]
        assert metadata["config"] == {"greeting": "hello", "list": [None]}


def test_deployment_group_maps_missing_outputs_to_null(
    harness: OrchestrationHarness,
) -> None:
    """The attribute is always a map by server name, even before any signal."""
    config = resource("OS::Heat::SoftwareConfig", config="true", outputs=[{"name": "result"}])
    group = resource(
        "OS::Heat::SoftwareDeploymentGroup",
        config={"get_resource": "config"},
        servers={"a": "server-a", "b": "server-b"},
        signal_transport="NO_SIGNAL",
    )
    harness.create(
        template_of({"all": {"get_attr": ["group", "result"]}}, config=config, group=group)
    )
    assert harness.outputs() == {"all": {"a": None, "b": None}}


def test_deployment_fails_when_its_stack_fails(harness: OrchestrationHarness) -> None:
    """Until then it appears in the server's metadata, which the agent reads."""
    start_deployment(harness, deployment_template())
    metadata = harness.stack("GET", f"{harness.path()}/resources/server/metadata").body["metadata"]
    assert [deployment["name"] for deployment in metadata["deployments"]]
    # The stack times out after an hour.
    assert harness.wait_for_stack()["stack_status"] == "CREATE_FAILED"
    listed = harness.stack("GET", "/software_deployments").body["software_deployments"]
    assert [deployment["status"] for deployment in listed] == ["FAILED"]
