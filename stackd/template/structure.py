"""The parts of a template and what needs what: all that is so whatever its parameters are. Pure.

A stack is looked at, and asked for, every second while it is made. Working this out for 1,000 resources keeps the interpreter from everybody
else for 15 ms, so it is kept for the last few large templates, by all that it comes from: nothing of it can be out of date.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from stackd.template import graph
from stackd.template.environment import Environment
from stackd.template.hot import Template
from stackd.template.languages import dialect_of, facts_in, parsed

LARGE_RESOURCES = (
    100  # smaller ones cost little, and the members of a group would push out all others
)
KEPT_MAX = 4


class Structure:
    """Of one template; nobody changes it. `facts` are the names of parameters that it has undeclared. Raises TemplateFault."""

    def __init__(
        self, raw: Mapping[str, Any], environment: Environment, facts: Collection[str]
    ) -> None:
        self.template: Template = parsed(raw)
        every, version = self.template.resources, self.template.version
        known = facts_in(version, dict.fromkeys(facts, ""), "").keys() | self.template.parameters
        self.parameter_names = frozenset(known - every.keys())
        kinds = {name: environment.type_of(name, one.type) for name, one in every.items()}
        self.needs = graph.implied(every, kinds, graph.needs_of(every, self.resources_in))

    def resources_in(self, raw: Any) -> Iterator[str]:
        """Those that a value names."""
        named = dialect_of(self.template.version).names_in(raw)
        return (name for name in named if name not in self.parameter_names)


@dataclass(frozen=True)
class _Source:
    """What a structure comes from, known by its text: `==` would take 1 for true and see no order, JSON would take 1 for "1" as a key."""

    text: str
    parts: tuple[Mapping[str, Any], Environment, Collection[str]] = field(compare=False)


def structure_of(
    raw: Mapping[str, Any], environment: Environment, facts: Collection[str]
) -> Structure:
    """See `Structure`."""
    resources = raw.get("resources", raw.get("Resources"))
    if not isinstance(resources, dict) or len(resources) < LARGE_RESOURCES:
        return Structure(raw, environment, facts)
    types, names = Environment(resource_registry=environment.resource_registry), sorted(facts)
    return _kept(_Source(repr((raw, types, names)), (raw, types, names)))


@functools.lru_cache(KEPT_MAX)
def _kept(source: _Source) -> Structure:
    return Structure(*source.parts)
