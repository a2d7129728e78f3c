"""Stacks by the console: made from a template, looked at before a change, changed, removed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.console_harness import ConsoleSite, Person

TEMPLATE = """heat_template_version: 2018-08-31
parameters: {word: {type: string, default: one}}
resources:
  kept: {type: OS::Heat::TestResource}
  told: {type: OS::Heat::TestResource, properties: {value: {get_param: word}}}
outputs:
  word: {value: {get_attr: [told, output]}}
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ConsoleSite]:
    opened = ConsoleSite(tmp_path)
    yield opened
    opened.close()


def test_a_stack_by_the_console_alone(site: ConsoleSite) -> None:
    """Mistakes are said where they were made; what a change would do is shown before it is done."""
    person = Person(site, "demo", "demo")
    assert "heat_template_version" in person.get("/console/stacks/new").text
    wrong = person.post("/console/stacks", name="app", template=f"{TEMPLATE} - [")
    assert wrong.status == 400
    assert "neither YAML nor JSON" in wrong.main
    refused = person.post(
        "/console/stacks", name="app", template=TEMPLATE.replace("OS::Heat::Test", "OS::Heat::Tset")
    )
    assert "did you mean OS::Heat::TestResource" in refused.text
    made = person.post(
        "/console/stacks", name="app", template=TEMPLATE, parameters="word: <b>two</b>"
    )
    place = urlsplit(made.url).path
    shown = person.until(place, "two")
    assert "&lt;b&gt;two&lt;/b&gt;" in shown.text
    assert "<title>told</title>" in shown.text
    seen = person.post(f"{place}/preview", parameters="word: three")
    assert "What this would do" in seen.text
    assert seen.text.index(">told<") < seen.text.index(">kept<")
    person.post(f"{place}/update", parameters="word: three")
    person.until(place, "three")
    name = place.rpartition("/")[2]
    assert "app" in person.post("/console/stacks/delete", stack=name).text
    person.post("/console/stacks/delete", stack=name, sure="yes")
    person.until("/console/stacks", "No stacks in demo yet")


def test_nothing_that_was_typed_is_lost(site: ConsoleSite) -> None:
    """A value may hold either sign; a line without one is said, and so is why an output is not told."""
    person = Person(site, "demo", "demo")
    template = f"{TEMPLATE}  other: {{value: {{get_param: wrod}}}}\n"
    wrong = person.post("/console/stacks", name="app", template=template, parameters="\nword two")
    assert "Line 2 of the parameters" in wrong.main
    made = person.post("/console/stacks", name="app", template=template, parameters="word=a://b")
    assert "did you mean word" in person.until(urlsplit(made.url).path, "a://b").text


def test_stacks_within_are_reached_and_only_what_can_be_changed_has_a_form(
    site: ConsoleSite,
) -> None:
    """A group leads to its members and back; neither they nor a deleted stack take a change."""
    person = Person(site, "demo", "demo")
    group = "{type: OS::Heat::ResourceGroup, properties: {resource_def: {type: OS::Heat::None}}}"
    template = TEMPLATE.replace("resources:", f"resources:\n  group: {group}")
    place = urlsplit(person.post("/console/stacks", name="app", template=template).url).path
    outer = person.until(place, "app create complete")
    assert "Change it" in outer.main
    [link] = outer.values("//td/a/@href")
    inner = person.get(link)
    assert "OS::Heat::None" in inner.main
    assert place in inner.values("//p[@class='crumbs']/a/@href")
    assert "Change it" not in inner.main
    person.post("/console/stacks/delete", stack=place.rpartition("/")[2], sure="yes")
    assert "Change it" not in person.until(place, "It is deleted").main
