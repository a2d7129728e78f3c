"""Console tests for creating, previewing, updating and deleting stacks."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any

import pytest
from lxml import html

from core.errors import Refused
from ringstack.dashboard.pages.compute.stack_source import Source, files_by_path
from tests.dashboard.console_client import LoadedPage
from tests.support.plugins.cost_limit import CostLimit
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

TEMPLATE = """heat_template_version: 2018-08-31
parameter_groups: [{label: Login, parameters: [password]}]
parameters:
  word: {type: string, label: Word, default: one, constraints: [{length: {max: 12}}]}
  count: {type: number, default: 1, constraints: [{allowed_values: [1, 2]}]}
  'Is "on"': {type: boolean, default: yes}
  labels: {type: json, default: {a: 1}}
  zones: {type: comma_delimited_list, default: [b], constraints: [{allowed_values: [a, b]}]}
  network: {type: string, default: "", constraints: [{custom_constraint: neutron.network}]}
  password: {type: string, hidden: true, constraints: [{allowed_pattern: "[a-z-]+"}]}
resources:
  kept: {type: OS::Heat::None, deletion_policy: Retain}
  changed: {type: OS::Heat::TestResource, properties: {value: {get_param: word}}}
outputs:
  word: {value: {get_attr: [changed, output]}}
  password: {value: {digest: [md5, {get_param: password}]}}
  misspelled: {value: {get_param: wrod}}
"""
PASSWORD = {"secret.password": "open-sesame"}


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("stacks"))
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def user(harness: ConsoleHarness) -> ConsoleUser:
    return ConsoleUser(harness, "demo", "demo")


def submit(
    user: ConsoleUser,
    page: LoadedPage,
    fields: dict[str, Any] | None = None,
    files: Sequence[tuple[str, str, bytes]] = (),
    action: str = "",
) -> LoadedPage:
    """Submit the page's stack form as a browser would, with some fields changed."""
    [form] = html.fromstring(page.text).xpath("//form[@enctype]")
    values: dict[str, Any] = {}
    for name, value in form.form_values():
        is_textarea = bool(form.xpath(".//textarea[@name=$name]", name=name))
        text = value.removeprefix("\n") if is_textarea else value
        values.setdefault(name, []).append(text.replace("\n", "\r\n"))
    values.setdefault("timeout", "")
    return user.post_files(action or form.action, files, **values | (fields or {}))


def parameter_form(user: ConsoleUser, template: str) -> LoadedPage:
    upload = ("template_file", "app.yaml", template.encode())
    return submit(user, user.get("/console/stacks/new"), files=[upload])


def read_stack(harness: ConsoleHarness, user: ConsoleUser, page: LoadedPage, part: str = "") -> Any:
    """Wait until the page's stack is complete, and return it or a part of it from the API."""
    stack_id = page.path.rpartition("/")[2]
    user.until(page.path, "completed successfully")
    project_id = page.values("//input[@name='shown_in']/@value")[0].partition(".")[2]
    path = f"/orchestration/v1/{project_id}/stacks/{stack_id}/{stack_id}{part}"
    body = harness.call_api(user, "GET", path).body
    return body if part else body["stack"]


def test_form_is_generated_from_the_template(harness: ConsoleHarness, user: ConsoleUser) -> None:
    """Every type of field takes effect, and a rejected form keeps all values except secrets."""
    created = harness.call_api(user, "POST", "/network/v2.0/networks", {"network": {"name": "lan"}})
    form = parameter_form(user, TEMPLATE)
    assert form.values("//form//h2/text()") == ["Login", "Other parameters"]
    assert form.values("//select[@name='parameter.network']/option/text()") == ["None", "lan"]
    assert form.values("//select[@name='parameter.count']/option/text()") == ["1", "2"]
    fields = {
        "name": "typed",
        "parameter.word": "far too many letters",
        "parameter.count": "2",
        "parameter.Is%20%22on%22": "false",
        "parameter.labels": '{"b": 2}',
        "parameter.zones": ["b", "a"],
        "parameter.network": created.body["network"]["id"],
        "timeout": "5",
        "rollback": "yes",
    }
    form = submit(user, form, fields | PASSWORD)
    assert form.status == 400
    assert form.values("//*[@aria-invalid]/@name") == ["parameter.word"]
    assert "open-sesame" not in form.text
    form = submit(user, form, {"parameter.word": "<b>two</b>", "secret.password": "Open-Sesame"})
    assert form.values("//*[@aria-invalid]/@name") == ["secret.password"]
    assert "Sesame" not in form.text
    page = submit(user, form, PASSWORD)
    stack = read_stack(harness, user, page)
    assert (stack["timeout_mins"], stack["disable_rollback"]) == (5, False)
    assert read_stack(harness, user, page, "/environment")["parameters"] == {
        "word": "<b>two</b>",
        "count": "2",
        'Is "on"': "false",
        "labels": '{"b": 2}',
        "zones": "b,a",
        "network": created.body["network"]["id"],
        "password": "******",
    }
    page = user.get(page.path)
    assert "&lt;b&gt;two&lt;/b&gt;" in page.text
    assert "did you mean word" in page.main
    for tab in (page, user.get(f"{page.path}/events")):
        assert "Create started" in tab.main
        assert tab.values("//*[@class='is move']") == []
    assert "OS::Heat::TestResource" in user.get(f"{page.path}/template").main


def test_update_keeps_secrets_and_confirms_deletions(
    harness: ConsoleHarness, user: ConsoleUser
) -> None:
    page = submit(user, parameter_form(user, TEMPLATE), {"name": "updated", **PASSWORD})
    before = read_stack(harness, user, page)
    form = user.get(f"{page.path}/update")
    preview = submit(user, form, {"parameter.word": "three"}, action=f"{page.path}/preview")
    assert "changed OS::Heat::TestResource Update value" in preview.main
    after = read_stack(harness, user, submit(user, preview))
    assert after["parameters"] == before["parameters"] | {"word": "three"}
    assert after["outputs"][1] == before["outputs"][1]

    # The preview cannot carry a new secret, so the update must not proceed without it.
    form = user.get(f"{page.path}/update")
    preview = submit(user, form, {"secret.password": "changed"}, action=f"{page.path}/preview")
    assert "Enter password again" in submit(user, preview).main

    smaller = TEMPLATE.replace("  kept:", "  #").replace("  count:", "  amount:")
    form = submit(user, form, files=[("template_file", "new.yaml", smaller.encode())])
    assert "different parameters" in form.main
    form = submit(user, form)
    assert "kept OS::Heat::None Remove from stack" in form.main
    assert "count" in read_stack(harness, user, page)["parameters"]
    assert "amount" in read_stack(harness, user, submit(user, form))["parameters"]


def test_template_errors_keep_the_input(user: ConsoleUser) -> None:
    start = user.get("/console/stacks/new")
    assert "Upload a template file or paste" in submit(user, start).main
    upload = ("template_file", "app.yaml", TEMPLATE.encode())
    assert "but not both" in submit(user, start, {"template": "pasted"}, [upload]).main
    broken = submit(user, parameter_form(user, TEMPLATE), {"name": "kept", "template": "["})
    assert (broken.status, "neither YAML nor JSON" in broken.main) == (400, True)
    assert submit(user, broken, files=[upload]).values("//input[@id='name']/@value") == ["kept"]


def test_nested_templates_are_uploaded_linked_and_deleted(
    harness: ConsoleHarness, user: ConsoleUser
) -> None:
    outer = """heat_template_version: 2018-08-31
resources:
  inner: {type: lib/inner.yaml}
  kept: {type: OS::Heat::None, deletion_policy: Retain}
"""
    inner = b"""heat_template_version: 2018-08-31
resources:
  net: {type: OS::Neutron::Net}
  safe: {type: OS::Heat::None, deletion_policy: Retain}
"""
    form = parameter_form(user, outer)
    assert "Select the file under" in form.main
    form = submit(user, form, files=[("files", "inner.yaml", inner)])
    page = submit(user, form, {"name": "nested"})
    read_stack(harness, user, page)
    assert user.get(f"{page.path}/update").status == 200
    [link] = user.get(page.path).values("//td/a/@href")
    nested = user.get(link)
    assert page.path in nested.values("//p[@class='crumbs']/a/@href")
    assert "Update stack" not in nested.main
    assert user.get(nested.values("//td/a/@href")[0]).status == 200
    stack_id = page.path.rpartition("/")[2]
    confirmation = user.post("/console/stacks/delete", stack=stack_id).main
    assert "inner/net OS::Neutron::Net Delete inner/safe OS::Heat::None Keep" in confirmation
    assert "kept OS::Heat::None Keep" in confirmation
    user.post("/console/stacks/delete", stack=stack_id, sure="yes")
    assert "Update stack" not in user.until(page.path, "This stack is deleted").main


def test_update_that_cannot_be_previewed_is_confirmed(
    harness: ConsoleHarness, user: ConsoleUser
) -> None:
    """The group's members depend on a new resource, so the preview omits the removed member."""
    template = """heat_template_version: 2018-08-31
resources:
  group:
    type: OS::Heat::ResourceGroup
    properties: {count: 2, resource_def: {type: OS::Heat::None, properties: {a: 1}}}
"""
    page = submit(user, parameter_form(user, template), {"name": "unforeseen"})
    read_stack(harness, user, page)
    smaller = template.replace("count: 2", "count: 1").replace("a: 1", "a: {get_resource: new}")
    smaller += "  new: {type: OS::Heat::None}\n"
    form = submit(user, user.get(f"{page.path}/update"), {"template": smaller})
    assert "group OS::Heat::ResourceGroup May replace or delete" in form.main
    assert form.values("//input[@name='confirmed']")


def test_unused_and_ambiguous_files_are_rejected() -> None:
    with pytest.raises(Refused, match=r"does not refer to a\.sh"):
        files_by_path(Source("{get_file: b.sh}", {"a.sh": ""}))
    with pytest.raises(Refused, match=r"several files named a\.sh"):
        files_by_path(Source("[{get_file: web/a.sh}, {get_file: db/a.sh}]", {"a.sh": ""}))


def test_matching_files_to_paths_has_bounded_cost(cost: CostLimit) -> None:
    template = " ".join(f"type:d/{number}" for number in range(30_000))
    with cost.at_most(calls=400_000, cpu_s=0.5):
        files = files_by_path(Source(template, {str(number): "" for number in range(290)}))
    assert len(files) == 580


def test_size_of_the_form_is_limited(user: ConsoleUser) -> None:
    """Rendering the options of a list takes quadratic time, on the thread of all APIs."""

    def form_for(parameters: dict[str, Any], **fields: str) -> LoadedPage:
        template = json.dumps({"heat_template_version": "2018-08-31", "parameters": parameters})
        return user.post("/console/stacks", template=template, shown_parameters="none", **fields)

    def list_of(allowed: list[str]) -> dict[str, Any]:
        return {"type": "comma_delimited_list", "constraints": [{"allowed_values": allowed}]}

    many = [str(number) for number in range(2001)]
    lists = {"allowed": list_of(many), "selected": list_of(["a"]), "short": list_of(["a"])}
    form = form_for(lists, **{"parameter.selected": ",".join(many)})
    checkboxes = "//input[@type='checkbox'][starts-with(@name, 'parameter.')]/@name"
    assert form.values(checkboxes) == ["parameter.short"]
    assert form.values("//input[@name='parameter.selected']/@value") == [",".join(many)]
    form = form_for({f"p{number}": {"type": "string"} for number in range(251)})
    assert (form.status, "more than 250 parameters" in form.main) == (400, True)


def test_cloudformation_template(harness: ConsoleHarness, user: ConsoleUser) -> None:
    vpc = {"Type": "AWS::EC2::VPC", "Properties": {"CidrBlock": {"Ref": "Cidr"}}}
    template = {
        "Parameters": {
            "Cidr": {"Type": "String", "AllowedValues": ["10.1.0.0/16", "10.2.0.0/16"]},
            "Token": {"Type": "String", "NoEcho": True, "Default": "x"},
        },
        "Resources": {"Vpc": vpc},
    }
    form = submit(user, user.get("/console/stacks/new"), {"template": json.dumps(template)})
    assert form.values("//input[@type='password']/@name") == ["secret.Token"]
    assert "Cidr: A value is required" in submit(user, form, {"name": "cfn"}).main
    page = submit(user, form, {"name": "cfn", "parameter.Cidr": "10.2.0.0/16"})
    assert read_stack(harness, user, page)["parameters"]["Cidr"] == "10.2.0.0/16"
    assert user.get(user.get(page.path).values("//td/a/@href")[0]).status == 200


def test_every_example_is_valid(user: ConsoleUser) -> None:
    links = user.get("/console/stacks/new").values("//ul[@class='examples']//a/@href")
    assert len(links) == 3
    for link in links:
        form = user.get(link)
        assert (form.status, "Warning" in form.main) == (200, False)
        assert form.values("//input[@id='name']")


def test_reader_sees_a_stack_without_its_controls(
    harness: ConsoleHarness, user: ConsoleUser
) -> None:
    page = submit(user, parameter_form(user, TEMPLATE), {"name": "shared", **PASSWORD})
    project_id = read_stack(harness, user, page)["stack_user_project_id"]
    admin, account = ConsoleUser(harness), {"name": "auditor", "password": "a long password"}
    created = harness.call_api(admin, "POST", "/identity/v3/users", {"user": account}).body["user"]
    [role] = harness.call_api(admin, "GET", "/identity/v3/roles?name=reader").body["roles"]
    grant = f"/identity/v3/projects/{project_id}/users/{created['id']}/roles/{role['id']}"
    harness.call_api(admin, "PUT", grant)
    reader = ConsoleUser(harness, *account.values())
    for path in ("/console/stacks", page.path, f"{page.path}/events", f"{page.path}/template"):
        tab = reader.get(path)
        assert (tab.status, tab.values("//main//form")) == (200, [])
    assert "requires the member role" in reader.get(f"{page.path}/update").main
