"""Detection of the template format (HOT or CloudFormation) and its functions. Pure."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

from ringstack.services.orchestration.amazon_names import aws_pseudo_parameters
from ringstack.services.orchestration.cloudformation import functions as amazon_functions
from ringstack.services.orchestration.cloudformation import template as amazon
from ringstack.services.orchestration.template import functions, hot
from ringstack.services.orchestration.template.hot import VERSION_KEY, Template
from ringstack.services.orchestration.template.resolver import Function, TemplateVersion

# CloudFormation functions that early HOT versions had, each with the version that removed it.
CFN_FUNCTIONS_REMOVED_IN = {
    **dict.fromkeys(("Fn::Base64", "Fn::GetAZs", "Fn::Join", "Fn::MemberListToMap"), "2014-10-16"),
    **dict.fromkeys(("Fn::Replace", "Fn::ResourceFacade", "Fn::Split", "Ref"), "2014-10-16"),
    "Fn::Select": "2015-10-15",
}


def parse_template(raw: Mapping[str, Any]) -> Template:
    """Parse a loaded HOT or CloudFormation document, or raise TemplateFault."""
    if VERSION_KEY not in raw and amazon.is_cloudformation(raw):
        return amazon.parse_template(raw)
    return hot.parse_template(raw)


def functions_of(version: str) -> dict[str, Function]:
    """Return the functions of a HOT version, including CloudFormation ones."""
    cfn_functions = {**amazon_functions.FUNCTIONS, "Fn::Select": amazon_functions.heat_select}
    inherited = {
        name: cfn_functions[name] for name, end in CFN_FUNCTIONS_REMOVED_IN.items() if version < end
    }
    return functions.functions_of(version) | inherited


@functools.cache
def template_version(version: str) -> TemplateVersion:
    """Return the TemplateVersion of a HOT or CloudFormation version string."""
    if version in amazon.VERSIONS.values():
        return amazon_functions.TEMPLATE_VERSION
    available = functions_of(version)
    removed = CFN_FUNCTIONS_REMOVED_IN.keys() - available.keys()
    return TemplateVersion(
        available, functions.conditions_of(version), removed.__contains__, functions.names_in
    )


def pseudo_parameters_in(
    version: str, pseudo_parameters: Mapping[str, Any], region: str
) -> Mapping[str, Any]:
    """Return the pseudo parameters with `AWS::` names for a CloudFormation template `version`.

    For a HOT version, `pseudo_parameters`, which has `OS::` names, is returned unchanged.
    """
    return (
        aws_pseudo_parameters(pseudo_parameters, region)
        if version in amazon.VERSIONS.values()
        else pseudo_parameters
    )
