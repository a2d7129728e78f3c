"""Configurations for servers: their agents fetch them, and a stack goes on when those say how it went."""

from __future__ import annotations

import base64
import re
from typing import Any

from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import OrchestrationHarness, resource, template_of

ADDRESS = re.compile(r"http://169\.254\.169\.254(/signal/[^\"\\ ]+)")


def template(**more: Any) -> dict[str, Any]:
    """A server with an agent, and a script for it."""
    config = resource(
        "OS::Heat::SoftwareConfig",
        group="script",
        config="#!/bin/sh\necho $word",
        inputs=[{"name": "word", "default": "a"}],
        outputs=[{"name": "result"}],
    )
    given = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    server = resource("OS::Nova::Server", user_data_format="SOFTWARE_CONFIG", **given)
    names = {"config": {"get_resource": "config"}, "server": {"get_resource": "server"}}
    deployment = resource("OS::Heat::SoftwareDeployment", **names, **more)
    told = {"result": {"get_attr": ["deployment", "result"]}}
    return template_of(told, config=config, server=server, deployment=deployment)


class Agent:
    """What runs in the guest: it knows its user data alone."""

    def __init__(self, site: OrchestrationHarness, server_id: str) -> None:
        self._site = site
        shown = site.show(server_id)["OS-EXT-SRV-ATTR:user_data"]
        text = base64.b64decode(shown).decode()
        found = ADDRESS.search(text)
        assert found is not None, text
        self._path = found[1]

    def work(self) -> list[dict[str, Any]]:
        """What it is to do, with inputs by name."""
        told = self._site.call("GET", self._path, who=None, prefix="/orchestration").body
        return [
            {**one, "inputs": {each["name"]: each["value"] for each in one["inputs"]}}
            for one in told["deployments"]
        ]

    def answer(self, **said: Any) -> None:
        """Say how the last one went, as `heat-config-notify` does."""
        found = ADDRESS.fullmatch(self.work()[-1]["inputs"]["deploy_signal_id"])
        assert found is not None
        reply = self._site.call("POST", found[1], said, who=None, prefix="/orchestration")
        assert reply.status == 200


def begun(site: OrchestrationHarness, made: dict[str, Any]) -> Agent:
    """A stack whose server runs and has something to do."""
    site.stack("POST", "/stacks", {"stack_name": "one", "template": made})
    for _ in range(50):
        site.look()
        site.settle()
        site.pass_time(1)
        server_id = site.resources()["server"]["physical_resource_id"]
        if server_id and Agent(site, server_id).work():
            break
    return Agent(site, server_id)


def test_a_stack_waits_for_what_its_server_does(site: OrchestrationHarness) -> None:
    """With its values; again when they change, and before it goes, if that is wanted."""
    always = {"actions": ["CREATE", "UPDATE", "DELETE"]}
    agent = begun(site, template(input_values={"word": "b", "more": "c"}, **always))
    (work,) = agent.work()
    assert (work["config"], work["group"]) == ("#!/bin/sh\necho $word", "script")
    server = site.resources()["server"]["physical_resource_id"]
    for path in (f"/software_deployments/metadata/{server}", f"/software_configs/{work['id']}"):
        assert "rsw1." in str(site.stack("GET", path).body)
        assert "rsw1." not in str(site.stack("GET", path, who="demo:reader").body)
    wanted = {"word": "b", "more": "c", "deploy_action": "CREATE"}
    assert wanted.items() <= work["inputs"].items()
    assert site.row()["status"] == "IN_PROGRESS"
    agent.answer(deploy_stdout="b", deploy_status_code=0, result="yes")
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert site.told() == {"result": "yes"}
    site.stack("PUT", site.path(), {"template": template(input_values={"word": "d"}, **always)})
    site.look()
    (work,) = agent.work()
    assert {"word": "d", "deploy_action": "UPDATE"}.items() <= work["inputs"].items()
    agent.answer(deploy_status_code=0)
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    site.stack("DELETE", site.path())
    site.look()
    assert agent.work()[0]["inputs"]["deploy_action"] == "DELETE"
    agent.answer(deploy_status_code=0)
    assert site.made()["stack_status"] == "DELETE_COMPLETE"
    assert site.stack("GET", "/software_configs").body["software_configs"] == []


def test_a_preview_knows_that_a_server_answers_anew(site: OrchestrationHarness) -> None:
    """What is made of its answer is not said to stay."""

    def made(word: str) -> dict[str, Any]:
        found = template(input_values={"word": word})
        told = {"get_attr": ["deployment", "result"]}
        found["resources"]["user"] = resource("OS::Heat::SoftwareConfig", config=told)
        return found

    begun(site, made("a")).answer(result="a")
    site.finish()
    told = site.stack("PUT", f"{site.path()}/preview", {"template": made("b")}).body
    assert [one["resource_name"] for one in told["resource_changes"]["replaced"]] == ["user"]


def test_what_fails_in_a_server_fails_in_its_stack(site: OrchestrationHarness) -> None:
    """With its exit status."""
    agent = begun(site, template())
    agent.answer(deploy_status_code=3, deploy_stderr="no tea")
    shown = site.made()
    assert shown["stack_status"] == "CREATE_FAILED"
    assert "non-zero status code: 3" in shown["stack_status_reason"]
    assert site.delete() == "DELETE_COMPLETE"


def test_a_component_is_given_to_its_server_for_what_it_has(site: OrchestrationHarness) -> None:
    """The hook there finds the configuration of what is done. Two for one thing are refused."""

    def made(*actions: str, **more: Any) -> dict[str, Any]:
        configs = [{"actions": [one], "config": f"echo {one}", "tool": "script"} for one in actions]
        found = template(**more)
        found["resources"]["config"] = resource("OS::Heat::SoftwareComponent", configs=configs)
        return found

    agent = begun(site, made("CREATE", "SUSPEND"))
    (work,) = agent.work()
    assert (work["group"], work["inputs"]["deploy_action"]) == ("component", "CREATE")
    assert [one["config"] for one in work["config"]["configs"]] == ["echo CREATE", "echo SUSPEND"]
    agent.answer(deploy_status_code=0)
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    given = made("CREATE", "SUSPEND", input_values={"a": "b"})
    assert site.change(given)["stack_status"] == "UPDATE_COMPLETE"  # it has nothing for that
    twice = {"stack_name": "two", "template": made("CREATE", "CREATE")}
    assert "one configuration" in str(site.stack("POST", "/stacks", twice).body)


def test_structured_configurations_for_several_servers(site: OrchestrationHarness) -> None:
    """Values stand where the configuration asks for them; nobody waits for who is to give no signal."""
    config = {"greeting": {"get_input": "word"}, "list": [{"get_input": "none"}]}
    group = resource(
        "OS::Heat::StructuredDeploymentGroup",
        config={"get_resource": "config"},
        servers={"a": "server-a", "b": "server-b"},
        input_values={"word": "hello"},
        signal_transport="NO_SIGNAL",
    )
    made = template_of(config=resource("OS::Heat::StructuredConfig", config=config), group=group)
    assert site.make(made)["stack_status"] == "CREATE_COMPLETE"
    for name in ("server-a", "server-b"):
        path = f"/software_deployments/metadata/{name}"
        (told,) = site.stack("GET", path).body["metadata"]
        assert told["config"] == {"greeting": "hello", "list": [None]}


def test_a_group_tells_by_name_also_the_outputs_that_nobody_has_given(
    site: OrchestrationHarness,
) -> None:
    """Who goes through them finds an object, whether or not the servers have answered."""
    config = resource("OS::Heat::SoftwareConfig", config="true", outputs=[{"name": "result"}])
    group = resource(
        "OS::Heat::SoftwareDeploymentGroup",
        config={"get_resource": "config"},
        servers={"a": "server-a", "b": "server-b"},
        signal_transport="NO_SIGNAL",
    )
    site.make(template_of({"all": {"get_attr": ["group", "result"]}}, config=config, group=group))
    assert site.told() == {"all": {"a": None, "b": None}}


def test_nobody_waits_for_a_deployment_whose_stack_has_failed(site: OrchestrationHarness) -> None:
    """It has failed, too. Until then the server's metadata have it, as its agent reads them."""
    begun(site, template())
    told = site.stack("GET", f"{site.path()}/resources/server/metadata").body["metadata"]
    assert [one["name"] for one in told["deployments"]]
    assert site.made()["stack_status"] == "CREATE_FAILED"  # after an hour
    listed = site.stack("GET", "/software_deployments").body["software_deployments"]
    assert [one["status"] for one in listed] == ["FAILED"]
