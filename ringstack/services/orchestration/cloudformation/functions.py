"""CloudFormation intrinsic functions, including Heat's extensions. Pure.

Reference: AWS CloudFormation User Guide, "Intrinsic function reference".
"""

from __future__ import annotations

import base64
import ipaddress
import itertools
import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.functions import replace_all
from ringstack.services.orchestration.template.hot import check_limits
from ringstack.services.orchestration.template.resolver import (
    OMITTED,
    UNKNOWN,
    Function,
    Resolver,
    TemplateVersion,
    as_text,
    has_unknown,
)
from ringstack.services.orchestration.template.value_checks import as_integer

VARIABLE = re.compile(r"\$\{(!?)([^{}]*)\}")
NO_VALUE = "AWS::NoValue"
# The cloud has one zone, but templates also select the second and third.
ZONES = ("nova",) * 3
CIDRS_MAX = 256
FACADE_KEYS = {
    "Metadata": "metadata",
    "DeletionPolicy": "deletion_policy",
    "UpdatePolicy": "update_policy",
}


def text_of(value: Any, location: str) -> str:
    """Convert a value to a string, with booleans in lower case. Raises TemplateFault."""
    if isinstance(value, bool):
        return str(value).lower()
    return as_text(value, location)


def ref(resolver: Resolver, raw: Any, location: str) -> Any:
    """Return a parameter's value or a resource's reference ID."""
    del location
    name, scope = str(raw), resolver.scope
    if name == NO_VALUE:
        return OMITTED
    return scope.parameter(name) if scope.has_parameter(name) else scope.reference(name)


def get_att(resolver: Resolver, raw: Any, location: str) -> Any:
    """Return a resource attribute, given as `Name.Attribute` or as a list."""
    path = raw.split(".") if isinstance(raw, str) else raw
    if not isinstance(path, list) or len(path) < 2:
        raise TemplateFault("expected a resource name and an attribute name", location)
    rest = [resolver.value(part, location) for part in path[1:]]
    if UNKNOWN in rest:
        return UNKNOWN
    # The rest is joined with dots, because `Outputs.Name` is a single attribute.
    return resolver.scope.attribute(str(path[0]), [".".join(map(str, rest))])


def join(resolver: Resolver, raw: Any, location: str) -> Any:
    """Join the values of a list with a delimiter."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected a delimiter and a list of values", location)
    delimiter, items = resolver.text(raw[0], location), resolver.items(raw[1], location)
    if has_unknown([delimiter, items]):
        return UNKNOWN
    pieces = [text_of(item, location) for item in items]
    resolver.charge(sum(map(len, pieces)) + len(pieces) * len(delimiter), location)
    return delimiter.join(pieces)


def substitute(resolver: Resolver, raw: Any, location: str) -> Any:
    """Substitute `${Name}` and `${Name.Attribute}` in a string.

    `${!Name}` gives the literal `${Name}`.
    """
    variables: Any = {}
    if isinstance(raw, list) and len(raw) == 2:
        raw, declared = raw
        variables = resolver.value(declared, location)
        if isinstance(declared, dict) and resolver.function(declared, location) is None:
            variables = dict.fromkeys(declared, "") | variables  # `AWS::NoValue` is empty.
    if not isinstance(raw, str) or not isinstance(variables, dict):
        raise TemplateFault("expected a string, or a string and a map of variables", location)
    pieces, position = [], 0
    for match in VARIABLE.finditer(raw):
        pieces.append(raw[position : match.start()])
        position, name = match.end(), match[2].strip()
        if match[1]:
            pieces.append(f"${{{match[2]}}}")
            continue
        if name in variables:
            value = variables[name]
        else:
            value = (get_att if "." in name else ref)(resolver, name, location)
        if has_unknown(value):
            return UNKNOWN
        pieces.append(text_of(value, location))
        resolver.charge(len(pieces[-1]), location)
    return "".join([*pieces, raw[position:]])


def select(resolver: Resolver, raw: Any, location: str, *, is_heat: bool = False) -> Any:
    """Select a list item by index, or a map value by key.

    The collection may be given as JSON.

    A missing item gives an empty string, as in Heat. In AWS templates, a list index out of range
    raises TemplateFault instead.
    """
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected an index and a list", location)
    selector, collection = resolver.value(raw[0], location), resolver.value(raw[1], location)
    if UNKNOWN in (selector, collection):
        return UNKNOWN
    try:
        if collection and isinstance(collection, str):
            # Decode as the database does, which rejects NaN.
            collection = msgspec.json.decode(collection)
            check_limits(collection, "JSON")
        if collection in (None, ""):
            return ""
        if isinstance(collection, dict):
            return collection.get(str(selector), "")
        if isinstance(collection, list) and isinstance(selector, int | float | str):
            if (-len(collection) if is_heat else 0) <= int(selector) < len(collection):
                return collection[int(selector)]
            if is_heat:
                return ""
    except (ValueError, *DECODE_ERRORS):
        pass
    raise TemplateFault(f"there is no value at {selector!r:.40}", location)


def heat_select(resolver: Resolver, raw: Any, location: str) -> Any:
    """Select a list item or a map value, or an empty string if it is missing."""
    return select(resolver, raw, location, is_heat=True)


def split(resolver: Resolver, raw: Any, location: str) -> Any:
    """Split a string at a delimiter."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected a delimiter and a string", location)
    delimiter, text = resolver.text(raw[0], location), resolver.text(raw[1], location)
    if UNKNOWN in (delimiter, text):
        return UNKNOWN
    if not delimiter:
        raise TemplateFault("the delimiter is empty", location)
    return str(text).split(delimiter)


def base64_encode(resolver: Resolver, raw: Any, location: str) -> Any:
    """Encode a string as Base64."""
    text = resolver.text(raw, location)
    return text if text is UNKNOWN else base64.b64encode(text.encode()).decode()


def find_in_map(resolver: Resolver, raw: Any, location: str) -> Any:
    """Look up a value in the template's mappings."""
    if not isinstance(raw, list) or len(raw) != 3:
        raise TemplateFault("expected the name of a mapping and two keys", location)
    name, *keys = (resolver.value(argument, location) for argument in raw)
    if UNKNOWN in (name, *keys):
        return UNKNOWN
    entry = resolver.scope.mapping(str(name))
    for key in keys:
        if isinstance(entry, dict) and str(key) not in entry:  # YAML reads `80:` as a number.
            resolver.charge(len(entry), location)
            entry = {str(other): value for other, value in entry.items()}
        if not isinstance(entry, dict) or str(key) not in entry:
            key_path = "::".join(map(str, (name, *keys)))
            raise TemplateFault(f"Unable to get mapping for {key_path[:200]}", location)
        entry = entry[str(key)]
    return entry


def get_azs(resolver: Resolver, raw: Any, location: str) -> Any:
    """Return the availability zones of the cloud's only region."""
    resolver.value(raw, location)
    return list(ZONES)


def cidr(resolver: Resolver, raw: Any, location: str) -> Any:
    """Split an address range into a number of subnets with the given host bits."""
    if not isinstance(raw, list) or len(raw) not in {2, 3}:
        raise TemplateFault(
            "expected a CIDR block, a subnet count and the number of host bits", location
        )
    block, count, *bits = (resolver.value(argument, location) for argument in raw)
    if UNKNOWN in (block, count, *bits):
        return UNKNOWN
    try:
        network = ipaddress.ip_network(str(block))
        subnet_count = as_integer(count, location)
        host_bits = as_integer(bits[0], location) if bits else 8
        if not 1 <= subnet_count <= CIDRS_MAX:
            raise ValueError(f"the count must be 1 to {CIDRS_MAX}")
        candidates = network.subnets(new_prefix=network.max_prefixlen - host_bits)
        subnets = [str(subnet) for subnet in itertools.islice(candidates, subnet_count)]
        if len(subnets) < subnet_count:
            raise ValueError(f"{network} is too small for the requested number of subnets")
    except ValueError as error:
        raise TemplateFault(str(error), location) from None
    return subnets


def if_condition(resolver: Resolver, raw: Any, location: str) -> Any:
    """Choose one of two values by a named condition."""
    if not isinstance(raw, list) or len(raw) != 3:
        raise TemplateFault("expected a list of a condition and two values", location)
    return resolver.value(raw[1 if resolver.evaluate_condition(raw[0], location) else 2], location)


def replace(resolver: Resolver, raw: Any, location: str) -> Any:
    """Replace names in a string with their values (Heat extension)."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected a map of replacements and a string", location)
    names, text = resolver.value(raw[0], location), resolver.text(raw[1], location)
    if has_unknown([names, text]):
        return UNKNOWN
    if not isinstance(names, dict):
        raise TemplateFault("expected a map of replacements and a string", location)
    values = {str(name): text_of(value, location) for name, value in names.items()}
    resolver.charge(len(values) * len(text), location)
    resolver.charge(
        sum(text.count(name) * len(value) for name, value in values.items() if name), location
    )
    return replace_all(text, values)


def member_list_to_map(resolver: Resolver, raw: Any, location: str) -> Any:
    """Convert `.member.0.Name=a` and `.member.0.Value=b` to a map (Heat extension)."""
    if not isinstance(raw, list) or len(raw) != 3:
        raise TemplateFault("expected the names of the key and value fields, and a list", location)
    key, value, items = (resolver.value(argument, location) for argument in raw)
    if UNKNOWN in (key, value, items):
        return UNKNOWN
    if not isinstance(items, list | dict | str):
        raise TemplateFault("expected a list", location)
    entries: dict[str, dict[str, str]] = {}
    for item in items:
        name, _, item_value = str(item).partition("=")
        _, _, rest = name.partition(".member.")
        number, _, part = rest.partition(".")
        entries.setdefault(number, {})[part] = item_value
    return {
        entry[str(key)]: entry.get(str(value), "")
        for entry in entries.values()
        if str(key) in entry
    }


def resource_facade(resolver: Resolver, raw: Any, location: str) -> Any:
    """Return data of this stack's resource in the parent stack (Heat extension)."""
    if not isinstance(raw, str) or raw not in FACADE_KEYS:
        raise TemplateFault(f"expected one of {', '.join(FACADE_KEYS)}", location)
    return resolver.scope.facade(FACADE_KEYS[raw])


def import_value(resolver: Resolver, raw: Any, location: str) -> Any:
    """Return a value that another stack of the project exports."""
    name = resolver.text(raw, location)
    return name if name is UNKNOWN else resolver.scope.imported(name)


def equals(resolver: Resolver, raw: Any, location: str) -> Any:
    """Return True if two values are equal, or equal as strings."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected two values", location)
    first, other = (resolver.value(value, location) for value in raw)
    if has_unknown([first, other]):
        return UNKNOWN
    return first == other or text_of(first, location) == text_of(other, location)


def _conditions(raw: Any, location: str, maximum: int = 10) -> list[Any]:
    if not isinstance(raw, list) or not 1 <= len(raw) <= maximum:
        raise TemplateFault(f"expected a list of 1 to {maximum} conditions", location)
    return raw


def _unsupported(name: str) -> Function:
    def refuse(resolver: Resolver, raw: Any, location: str) -> Any:
        del resolver, raw
        raise TemplateFault(f"the function {name} is not supported", location, kind="NotSupported")

    return refuse


FUNCTIONS: Mapping[str, Function] = {
    "Ref": ref,
    "Fn::Base64": base64_encode,
    "Fn::Cidr": cidr,
    "Fn::FindInMap": find_in_map,
    "Fn::GetAtt": get_att,
    "Fn::GetAZs": get_azs,
    "Fn::If": if_condition,
    "Fn::ImportValue": import_value,
    "Fn::Join": join,
    "Fn::MemberListToMap": member_list_to_map,
    "Fn::Replace": replace,
    "Fn::ResourceFacade": resource_facade,
    "Fn::Select": select,
    "Fn::Split": split,
    "Fn::Sub": substitute,
    **{
        name: _unsupported(name)
        for name in ("Fn::ForEach", "Fn::Length", "Fn::ToJsonString", "Fn::Transform")
    },
}
CONDITIONS: Mapping[str, Function] = {
    "Condition": lambda resolver, raw, location: resolver.evaluate_condition(raw, location),
    "Fn::Equals": equals,
    "Fn::Not": lambda resolver, raw, location: (
        not resolver.evaluate_condition(_conditions(raw, location, 1)[0], location)
    ),
    "Fn::And": lambda resolver, raw, location: all(
        resolver.evaluate_condition(condition, location) for condition in _conditions(raw, location)
    ),
    "Fn::Or": lambda resolver, raw, location: any(
        resolver.evaluate_condition(condition, location) for condition in _conditions(raw, location)
    ),
}


def names_in(raw: Any) -> Iterator[str]:
    """Yield the resource and parameter names that a value references."""
    if isinstance(raw, list):
        for item in raw:
            yield from names_in(item)
    if not isinstance(raw, dict):
        return
    if len(raw) == 1:
        name, argument = next(iter(raw.items()))
        if name == "Ref" and isinstance(argument, str):
            yield argument
        if name == "Fn::GetAtt" and isinstance(argument, (str, list)) and argument:
            first = argument.split(".")[0] if isinstance(argument, str) else argument[0]
            if isinstance(first, str):
                yield first
        if name == "Fn::Sub":
            text, variables = (argument, {}) if isinstance(argument, str) else (None, {})
            if isinstance(argument, list) and len(argument) == 2:
                text, variables = argument
            matches = VARIABLE.finditer(text) if isinstance(text, str) else ()
            for item in matches:
                variable = item[2].strip()
                if not item[1] and not (isinstance(variables, dict) and variable in variables):
                    yield variable.split(".")[0]
    for item in raw.values():
        yield from names_in(item)


def is_unknown_function(name: str) -> bool:
    """Return True if a name looks like a function but is not a known one."""
    return str(name).startswith("Fn::") and name not in FUNCTIONS


TEMPLATE_VERSION = TemplateVersion(FUNCTIONS, CONDITIONS, is_unknown_function, names_in)
