"""Both languages of templates: which one a text is in, and what it knows. Pure."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

from stackd.cloudformation import functions as amazon_functions
from stackd.cloudformation import template as amazon
from stackd.cloudformation.names import facts_of
from stackd.template import functions, hot
from stackd.template.functions import Function, TemplateVersion
from stackd.template.hot import VERSION, Template

# CloudFormation's functions that Heat's own language had at first, with the version that no longer has them
LENT = {
    **dict.fromkeys(("Fn::Base64", "Fn::GetAZs", "Fn::Join", "Fn::MemberListToMap"), "2014-10-16"),
    **dict.fromkeys(("Fn::Replace", "Fn::ResourceFacade", "Fn::Split", "Ref"), "2014-10-16"),
    "Fn::Select": "2015-10-15",
}


def parsed(raw: Mapping[str, Any]) -> Template:
    """A template of a loaded text, in the language that it is in. Raises TemplateFault."""
    if VERSION not in raw and amazon.is_amazon(raw):
        return amazon.parsed(raw)
    return hot.parsed(raw)


def functions_of(version: str) -> dict[str, Function]:
    """What a version of Heat's own language has."""
    theirs = {**amazon_functions.FUNCTIONS, "Fn::Select": amazon_functions.heats_select}
    lent = {name: theirs[name] for name, end in LENT.items() if version < end}
    return functions.functions_of(version) | lent


@functools.cache
def dialect_of(version: str) -> TemplateVersion:
    """What a version of either language has."""
    if version in amazon.VERSIONS.values():
        return amazon_functions.DIALECT
    found = functions_of(version)
    removed = LENT.keys() - found.keys()
    return TemplateVersion(
        found, functions.conditions_of(version), removed.__contains__, functions.names_in
    )


def facts_in(version: str, facts: Mapping[str, Any], region: str) -> Mapping[str, Any]:
    """What is known of a stack (`stacks.facts_of`), by the names that its language has for it."""
    return facts_of(facts, region) if version in amazon.VERSIONS.values() else facts
