"""Console tests for creating, previewing, updating and deleting stacks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.console_harness import ConsoleHarness, ConsoleUser

TEMPLATE = """heat_template_version: 2018-08-31
parameters: {word: {type: string, default: one}}
resources:
  kept: {type: OS::Heat::TestResource}
  told: {type: OS::Heat::TestResource, properties: {value: {get_param: word}}}
outputs:
  word: {value: {get_attr: [told, output]}}
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path)
    yield harness
    harness.close()


def test_stack_lifecycle_through_console(site: ConsoleHarness) -> None:
    """Errors appear on the form, and a change is previewed before it is applied."""
    user = ConsoleUser(site, "demo", "demo")
    assert "heat_template_version" in user.get("/console/stacks/new").text
    wrong = user.post("/console/stacks", name="app", template=f"{TEMPLATE} - [")
    assert wrong.status == 400
    assert "neither YAML nor JSON" in wrong.main
    rejected = user.post(
        "/console/stacks", name="app", template=TEMPLATE.replace("OS::Heat::Test", "OS::Heat::Tset")
    )
    assert "did you mean OS::Heat::TestResource" in rejected.text
    created = user.post(
        "/console/stacks", name="app", template=TEMPLATE, parameters="word: <b>two</b>"
    )
    stack_path = urlsplit(created.url).path
    stack_page = user.until(stack_path, "two")
    assert "&lt;b&gt;two&lt;/b&gt;" in stack_page.text
    assert "<title>told</title>" in stack_page.text
    preview = user.post(f"{stack_path}/preview", parameters="word: three")
    assert "Change preview" in preview.text
    assert preview.text.index(">told<") < preview.text.index(">kept<")
    user.post(f"{stack_path}/update", parameters="word: three")
    user.until(stack_path, "three")
    name = stack_path.rpartition("/")[2]
    assert "app" in user.post("/console/stacks/delete", stack=name).text
    user.post("/console/stacks/delete", stack=name, sure="yes")
    user.until("/console/stacks", "No stacks in demo yet")


def test_parameter_input_is_never_dropped(site: ConsoleHarness) -> None:
    """A value may contain either separator. Malformed lines and output errors are reported."""
    user = ConsoleUser(site, "demo", "demo")
    template = f"{TEMPLATE}  other: {{value: {{get_param: wrod}}}}\n"
    wrong = user.post("/console/stacks", name="app", template=template, parameters="\nword two")
    assert "Line 2 of the parameters" in wrong.main
    created = user.post("/console/stacks", name="app", template=template, parameters="word=a://b")
    assert "did you mean word" in user.until(urlsplit(created.url).path, "a://b").text


def test_nested_stacks_are_linked_and_read_only(
    site: ConsoleHarness,
) -> None:
    """A group links to its nested stack and back. Nested and deleted stacks have no update form."""
    user = ConsoleUser(site, "demo", "demo")
    group = "{type: OS::Heat::ResourceGroup, properties: {resource_def: {type: OS::Heat::None}}}"
    template = TEMPLATE.replace("resources:", f"resources:\n  group: {group}")
    stack_path = urlsplit(user.post("/console/stacks", name="app", template=template).url).path
    outer = user.until(stack_path, "app Create complete")
    assert "Update stack" in outer.main
    [link] = outer.values("//td/a/@href")
    inner = user.get(link)
    assert "OS::Heat::None" in inner.main
    assert stack_path in inner.values("//p[@class='crumbs']/a/@href")
    assert "Update stack" not in inner.main
    user.post("/console/stacks/delete", stack=stack_path.rpartition("/")[2], sure="yes")
    assert "Update stack" not in user.until(stack_path, "This stack is deleted").main
