"""The parameter-independent structure of a template: sections and dependencies. Pure.

A stack is reconciled and queried every second during creation. Computing the structure for 1,000
resources holds the GIL for 15 ms, so the last few large templates are cached. The cache key covers
all inputs, so entries cannot become stale.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from ringstack.services.orchestration.cloudformation.functions import NO_VALUE
from ringstack.services.orchestration.template import graph, languages
from ringstack.services.orchestration.template.environment import Environment
from ringstack.services.orchestration.template.hot import Template

LARGE_RESOURCES = 100  # Smaller templates are cheap, and group members would evict everything else.
CACHE_SIZE = 4


class Structure:
    """The parsed template and its dependency graph, which callers must not modify.

    The constructor takes the names of the pseudo parameters. It raises TemplateFault for an invalid
    template.
    """

    def __init__(
        self, raw: Mapping[str, Any], environment: Environment, pseudo_parameters: Collection[str]
    ) -> None:
        self.template: Template = languages.parse_template(raw)
        resources, version = self.template.resources, self.template.version
        all_parameters = (
            languages.pseudo_parameters_in(version, dict.fromkeys(pseudo_parameters, ""), "").keys()
            | self.template.parameters.keys()
            | {NO_VALUE}
        )
        self.parameter_names = frozenset(all_parameters - resources.keys())
        type_names = {
            name: environment.type_of(name, resource.type) for name, resource in resources.items()
        }
        self.dependencies = graph.with_implicit_dependencies(
            resources, type_names, graph.explicit_dependencies(resources, self.resources_in)
        )

    def resources_in(self, raw: Any) -> Iterator[str]:
        """Yield the names of the resources that `raw` refers to."""
        referenced = languages.template_version(self.template.version).names_in(raw)
        return (name for name in referenced if name not in self.parameter_names)


@dataclass(frozen=True)
class _Source:
    """Cache key that compares the inputs of a structure by their `repr`.

    `==` would equate 1 with True and ignore order, and JSON would equate the keys 1 and "1".
    """

    text: str
    parts: tuple[Mapping[str, Any], Environment, Collection[str]] = field(compare=False)


def structure_of(
    raw: Mapping[str, Any], environment: Environment, pseudo_parameters: Collection[str]
) -> Structure:
    """Return the Structure of a template, from the cache if the template is large."""
    resources = raw.get("resources", raw.get("Resources"))
    if not isinstance(resources, dict) or len(resources) < LARGE_RESOURCES:
        return Structure(raw, environment, pseudo_parameters)
    types = Environment(resource_registry=environment.resource_registry)
    names = sorted(pseudo_parameters)
    return _cached_structure(_Source(repr((raw, types, names)), (raw, types, names)))


@functools.lru_cache(CACHE_SIZE)
def _cached_structure(source: _Source) -> Structure:
    return Structure(*source.parts)
