"""Tests of the `ringstack demo stack` template and its dependency drawing."""

from __future__ import annotations

from ringstack.cli.demo.stack import PSEUDO_PARAMETERS, format_graph, template
from ringstack.services.orchestration.resources.registry import resolve_resource
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition


def test_demo_template_is_valid() -> None:
    resolved = ResolvedTemplate(StackDefinition(template()), PSEUDO_PARAMETERS)
    for name in resolved.resources:
        resolve_resource(resolved, name)
    lines = format_graph(resolved.dependencies)
    assert lines[0].startswith("disk1 · disk2")
    assert "ready (done, server1, server2)" in lines[-1]


def test_resources_are_drawn_below_their_dependencies() -> None:
    assert format_graph({"a": set(), "b": {"a"}, "c": {"a", "b"}, "d": set()}) == [
        "a · d",
        "└─ b (a)",
        "└─ c (a, b)",
    ]
