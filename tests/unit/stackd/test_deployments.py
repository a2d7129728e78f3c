"""Tests for software deployments, which guest agents fetch and report on."""

from __future__ import annotations

from typing import Any

from tests.support.orchestration_harness import OrchestrationHarness, resource, template_of
from tests.unit.stackd.deployments import deployment_template, start_deployment


def test_stack_waits_for_deployment_signal(site: OrchestrationHarness) -> None:
    """The deployment also runs on update and delete if `actions` includes them."""
    all_actions = {"actions": ["CREATE", "UPDATE", "DELETE"]}
    agent = start_deployment(
        site, deployment_template(input_values={"word": "b", "more": "c"}, **all_actions)
    )
    (deployment,) = agent.work()
    assert (deployment["config"], deployment["group"]) == ("#!/bin/sh\necho $word", "script")
    server = site.resources()["server"]["physical_resource_id"]
    for path in (
        f"/software_deployments/metadata/{server}",
        f"/software_configs/{deployment['id']}",
    ):
        assert "rsw1." in str(site.stack("GET", path).body)
        assert "rsw1." not in str(site.stack("GET", path, who="demo:reader").body)
    expected = {"word": "b", "more": "c", "deploy_action": "CREATE"}
    assert expected.items() <= deployment["inputs"].items()
    assert site.row()["status"] == "IN_PROGRESS"
    agent.answer(deploy_stdout="b", deploy_status_code=0, result="yes")
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert site.told() == {"result": "yes"}
    site.stack(
        "PUT",
        site.path(),
        {"template": deployment_template(input_values={"word": "d"}, **all_actions)},
    )
    site.look()
    (deployment,) = agent.work()
    assert {"word": "d", "deploy_action": "UPDATE"}.items() <= deployment["inputs"].items()
    agent.answer(deploy_status_code=0)
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    site.stack("DELETE", site.path())
    site.look()
    assert agent.work()[0]["inputs"]["deploy_action"] == "DELETE"
    agent.answer(deploy_status_code=0)
    assert site.made()["stack_status"] == "DELETE_COMPLETE"
    assert site.stack("GET", "/software_configs").body["software_configs"] == []


def test_preview_treats_rerun_deployment_outputs_as_unknown(site: OrchestrationHarness) -> None:
    """A resource that uses such an output must not be reported as unchanged."""

    def build(word: str) -> dict[str, Any]:
        stack_template = deployment_template(input_values={"word": word})
        result = {"get_attr": ["deployment", "result"]}
        stack_template["resources"]["user"] = resource("OS::Heat::SoftwareConfig", config=result)
        return stack_template

    start_deployment(site, build("a")).answer(result="a")
    site.finish()
    preview = site.stack("PUT", f"{site.path()}/preview", {"template": build("b")}).body
    assert [change["resource_name"] for change in preview["resource_changes"]["replaced"]] == [
        "user"
    ]


def test_failed_deployment_fails_the_stack(site: OrchestrationHarness) -> None:
    """The reason includes the script's exit status."""
    agent = start_deployment(site, deployment_template())
    agent.answer(deploy_status_code=3, deploy_stderr="no tea")
    stack = site.made()
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "non-zero status code: 3" in stack["stack_status_reason"]
    assert site.delete() == "DELETE_COMPLETE"


def test_component_is_deployed_only_for_its_actions(site: OrchestrationHarness) -> None:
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

    agent = start_deployment(site, build("CREATE", "SUSPEND"))
    (deployment,) = agent.work()
    assert (deployment["group"], deployment["inputs"]["deploy_action"]) == ("component", "CREATE")
    assert [entry["config"] for entry in deployment["config"]["configs"]] == [
        "echo CREATE",
        "echo SUSPEND",
    ]
    agent.answer(deploy_status_code=0)
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    updated = build("CREATE", "SUSPEND", input_values={"a": "b"})
    # The component has no UPDATE config.
    assert site.change(updated)["stack_status"] == "UPDATE_COMPLETE"
    twice = {"stack_name": "two", "template": build("CREATE", "CREATE")}
    assert "one configuration" in str(site.stack("POST", "/stacks", twice).body)


def test_structured_deployment_group_substitutes_inputs(site: OrchestrationHarness) -> None:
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
    assert site.make(stack_template)["stack_status"] == "CREATE_COMPLETE"
    for name in ("server-a", "server-b"):
        path = f"/software_deployments/metadata/{name}"
        (metadata,) = site.stack("GET", path).body["metadata"]
        assert metadata["config"] == {"greeting": "hello", "list": [None]}


def test_deployment_group_maps_missing_outputs_to_null(
    site: OrchestrationHarness,
) -> None:
    """The attribute is always a map by server name, even before any signal."""
    config = resource("OS::Heat::SoftwareConfig", config="true", outputs=[{"name": "result"}])
    group = resource(
        "OS::Heat::SoftwareDeploymentGroup",
        config={"get_resource": "config"},
        servers={"a": "server-a", "b": "server-b"},
        signal_transport="NO_SIGNAL",
    )
    site.make(template_of({"all": {"get_attr": ["group", "result"]}}, config=config, group=group))
    assert site.told() == {"all": {"a": None, "b": None}}


def test_deployment_fails_when_its_stack_fails(site: OrchestrationHarness) -> None:
    """Until then it appears in the server's metadata, which the agent reads."""
    start_deployment(site, deployment_template())
    metadata = site.stack("GET", f"{site.path()}/resources/server/metadata").body["metadata"]
    assert [deployment["name"] for deployment in metadata["deployments"]]
    # The stack times out after an hour.
    assert site.made()["stack_status"] == "CREATE_FAILED"
    listed = site.stack("GET", "/software_deployments").body["software_deployments"]
    assert [deployment["status"] for deployment in listed] == ["FAILED"]
