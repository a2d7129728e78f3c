"""`ringstack demo stack`: its template is right, and drawn in the order in which it is made."""

from __future__ import annotations

from cli.demo.stack import FACTS, drawing, template
from stackd.resources.registry import properties_of
from stackd.template.definition import ResolvedTemplate, StackDefinition


def test_the_template_is_one() -> None:
    design = ResolvedTemplate(StackDefinition(template()), FACTS)
    for name in design.resources:
        properties_of(design, name)
    lines = drawing(design.needs)
    assert lines[0].startswith("disk1 · disk2")
    assert "ready (done, server1, server2)" in lines[-1]


def test_what_needs_something_stands_below_it() -> None:
    assert drawing({"a": set(), "b": {"a"}, "c": {"a", "b"}, "d": set()}) == [
        "a · d",
        "└─ b (a)",
        "└─ c (a, b)",
    ]
