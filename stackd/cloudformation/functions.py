"""The functions of CloudFormation's templates, with those that Heat has added to them. Pure.

Reference: AWS CloudFormation User Guide, "Intrinsic function reference".
"""

from __future__ import annotations

import base64
import ipaddress
import itertools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from stackd.fault import TemplateFault
from stackd.template.functions import (
    NOTHING,
    UNKNOWN,
    Function,
    Resolver,
    TemplateVersion,
    as_text,
    has_unknown,
    replaced,
)
from stackd.template.hot import measure

VARIABLE = re.compile(r"\$\{(!?)([^{}]*)\}")
NO_VALUE = "AWS::NoValue"
ZONES = ("nova",) * 3  # templates take the second and third one, too, of a cloud that has one
CIDRS_MAX = 256
FACADE = {
    "Metadata": "metadata",
    "DeletionPolicy": "deletion_policy",
    "UpdatePolicy": "update_policy",
}


def text_of(value: Any, place: str) -> str:
    """A value as it stands in text. Raises TemplateFault."""
    if isinstance(value, bool):
        return str(value).lower()
    return as_text(value, place)


def ref(resolver: Resolver, raw: Any, place: str) -> Any:
    """A parameter's value, or what stands for a resource."""
    del place
    name, scope = str(raw), resolver.scope
    if name == NO_VALUE:
        return NOTHING
    return scope.parameter(name) if scope.has_parameter(name) else scope.reference(name)


def get_att(resolver: Resolver, raw: Any, place: str) -> Any:
    """What a resource tells: `Name.Attribute`, or both in a list."""
    path = raw.split(".") if isinstance(raw, str) else raw
    if not isinstance(path, list) or len(path) < 2:
        raise TemplateFault("it needs a resource and one of its attributes", place)
    rest = [resolver.value(one, place) for one in path[1:]]
    return UNKNOWN if UNKNOWN in rest else resolver.scope.attribute(str(path[0]), _whole(rest))


def _whole(path: Sequence[Any]) -> list[Any]:
    """`Outputs.Name` is one attribute."""
    return [".".join(map(str, path))]


def join(resolver: Resolver, raw: Any, place: str) -> Any:
    """Values of a list in one text, with something between."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs a delimiter and a list of values", place)
    delimiter, items = resolver.text(raw[0], place), resolver.items(raw[1], place)
    if has_unknown([delimiter, items]):
        return UNKNOWN
    pieces = [text_of(one, place) for one in items]
    resolver.count(sum(map(len, pieces)) + len(pieces) * len(delimiter), place)
    return delimiter.join(pieces)


def substitute(resolver: Resolver, raw: Any, place: str) -> Any:
    """Text in which `${Name}` and `${Name.Attribute}` are what they name; `${!Name}` stays `${Name}`."""
    own: Any = {}
    if isinstance(raw, list) and len(raw) == 2:
        raw, own = raw[0], resolver.value(raw[1], place)
    if not isinstance(raw, str) or not isinstance(own, dict):
        raise TemplateFault("it needs a text, or a text and a map of names", place)
    pieces, at = [], 0
    for found in VARIABLE.finditer(raw):
        pieces.append(raw[at : found.start()])
        at, name = found.end(), found[2].strip()
        if found[1]:
            pieces.append(f"${{{found[2]}}}")
            continue
        if name in own:
            value = own[name]
        else:
            value = (get_att if "." in name else ref)(resolver, name, place)
        if has_unknown(value):
            return UNKNOWN
        pieces.append("" if value is NOTHING else text_of(value, place))
        resolver.count(len(pieces[-1]), place)
    return "".join([*pieces, raw[at:]])


def select(resolver: Resolver, raw: Any, place: str, *, is_heats: bool = False) -> Any:
    """One of a list by its number; in Heat also one of a map by its name, and of both as JSON.

    What is not there is an empty text, as in Heat; but for a list in Amazon's language, which refuses that.
    """
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs a number and a list", place)
    which, several = resolver.value(raw[0], place), resolver.value(raw[1], place)
    if UNKNOWN in (which, several):
        return UNKNOWN
    try:
        if several and isinstance(several, str):
            several = msgspec.json.decode(several)  # as the database reads it: no NaN
            measure(several, "JSON")
        if several in (None, ""):
            return ""
        if isinstance(several, dict):
            return several.get(str(which), "")
        if isinstance(several, list):
            if (-len(several) if is_heats else 0) <= int(which) < len(several):
                return several[int(which)]
            if is_heats:
                return ""
    except (TypeError, ValueError, msgspec.DecodeError):
        pass
    raise TemplateFault(f"there is no value at {which!r:.40}", place)


def heats_select(resolver: Resolver, raw: Any, place: str) -> Any:
    """One of a list by its number, or of a map by its name; an empty text when it is not there."""
    return select(resolver, raw, place, is_heats=True)


def split(resolver: Resolver, raw: Any, place: str) -> Any:
    """The parts of a text."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs a delimiter and a text", place)
    delimiter, text = resolver.text(raw[0], place), resolver.text(raw[1], place)
    if UNKNOWN in (delimiter, text):
        return UNKNOWN
    if not delimiter:
        raise TemplateFault("the delimiter is empty", place)
    return str(text).split(delimiter)


def encode(resolver: Resolver, raw: Any, place: str) -> Any:
    """Text in base64."""
    text = resolver.text(raw, place)
    return text if text is UNKNOWN else base64.b64encode(text.encode()).decode()


def find_in_map(resolver: Resolver, raw: Any, place: str) -> Any:
    """A value of the template's own tables."""
    if not isinstance(raw, list) or len(raw) != 3:
        raise TemplateFault("it needs the name of a mapping and two keys", place)
    name, *keys = (resolver.value(one, place) for one in raw)
    if UNKNOWN in (name, *keys):
        return UNKNOWN
    found = resolver.scope.mapping(str(name))
    for key in keys:
        if not isinstance(found, dict) or str(key) not in found:
            told = "::".join(map(str, (name, *keys)))
            raise TemplateFault(f"Unable to get mapping for {told[:200]}", place)
        found = found[str(key)]
    return found


def zones(resolver: Resolver, raw: Any, place: str) -> Any:
    """Availability zones of a region; there is one region."""
    resolver.value(raw, place)
    return list(ZONES)


def cidr(resolver: Resolver, raw: Any, place: str) -> Any:
    """As many networks of a range as asked for, each with so many bits for its hosts."""
    if not isinstance(raw, list) or len(raw) not in {2, 3}:
        raise TemplateFault("it needs a range, a count, and the bits of each", place)
    block, count, *bits = (resolver.value(one, place) for one in raw)
    if UNKNOWN in (block, count, *bits):
        return UNKNOWN
    try:
        whole = ipaddress.ip_network(str(block))
        wanted, own = int(count), int(bits[0]) if bits else 8
        if not 1 <= wanted <= CIDRS_MAX:
            raise ValueError(f"the count must be 1 to {CIDRS_MAX}")
        several = whole.subnets(new_prefix=whole.max_prefixlen - own)
        found = [str(one) for one in itertools.islice(several, wanted)]
        if len(found) < wanted:
            raise ValueError(f"{whole} has not so many")
    except ValueError as error:
        raise TemplateFault(str(error), place) from None
    return found


def choose(resolver: Resolver, raw: Any, place: str) -> Any:
    """One of two values by the name of a condition."""
    if not isinstance(raw, list) or len(raw) != 3:
        raise TemplateFault("it needs a condition and two values", place)
    return resolver.value(raw[1 if resolver.holds(raw[0], place) else 2], place)


def replace(resolver: Resolver, raw: Any, place: str) -> Any:
    """Heat's own: a text with some names replaced."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs a map of names and a text", place)
    names, text = resolver.value(raw[0], place), resolver.text(raw[1], place)
    if has_unknown([names, text]):
        return UNKNOWN
    values = {str(name): text_of(one, place) for name, one in names.items()}
    resolver.count(len(values) * len(text), place)
    resolver.count(sum(text.count(name) * len(one) for name, one in values.items() if name), place)
    return replaced(text, values)


def members(resolver: Resolver, raw: Any, place: str) -> Any:
    """Heat's own: a map of `.member.0.Name=a` and `.member.0.Value=b`."""
    if not isinstance(raw, list) or len(raw) != 3:
        raise TemplateFault("it needs the names of key and value, and a list", place)
    key, value, items = (resolver.value(one, place) for one in raw)
    if UNKNOWN in (key, value, items):
        return UNKNOWN
    found: dict[str, dict[str, str]] = {}
    for one in items:
        name, _, told = str(one).partition("=")
        _, _, rest = name.partition(".member.")
        number, _, part = rest.partition(".")
        found.setdefault(number, {})[part] = told
    return {one[str(key)]: one.get(str(value), "") for one in found.values() if str(key) in one}


def facade(resolver: Resolver, raw: Any, place: str) -> Any:
    """Heat's own: of the resource that this stack is in its parent."""
    if not isinstance(raw, str) or raw not in FACADE:
        raise TemplateFault(f"it is one of {', '.join(FACADE)}", place)
    return resolver.scope.facade(FACADE[raw])


def import_value(resolver: Resolver, raw: Any, place: str) -> Any:
    """What another stack of the project exports."""
    name = resolver.text(raw, place)
    return name if name is UNKNOWN else resolver.scope.imported(name)


def equals(resolver: Resolver, raw: Any, place: str) -> Any:
    """Whether two values are the same text."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs two values", place)
    one, other = (resolver.value(value, place) for value in raw)
    if has_unknown([one, other]):
        return UNKNOWN
    return one == other or text_of(one, place) == text_of(other, place)


def _conditions(raw: Any, place: str, most: int = 10) -> list[Any]:
    if not isinstance(raw, list) or not 1 <= len(raw) <= most:
        raise TemplateFault(f"it needs a list of 1 to {most} conditions", place)
    return raw


def _not_built(name: str) -> Function:
    def refuse(resolver: Resolver, raw: Any, place: str) -> Any:
        del resolver, raw
        raise TemplateFault(f"the function {name} is not built", place, kind="NotSupported")

    return refuse


FUNCTIONS: Mapping[str, Function] = {
    "Ref": ref,
    "Fn::Base64": encode,
    "Fn::Cidr": cidr,
    "Fn::FindInMap": find_in_map,
    "Fn::GetAtt": get_att,
    "Fn::GetAZs": zones,
    "Fn::If": choose,
    "Fn::ImportValue": import_value,
    "Fn::Join": join,
    "Fn::MemberListToMap": members,
    "Fn::Replace": replace,
    "Fn::ResourceFacade": facade,
    "Fn::Select": select,
    "Fn::Split": split,
    "Fn::Sub": substitute,
    **{
        name: _not_built(name)
        for name in ("Fn::ForEach", "Fn::Length", "Fn::ToJsonString", "Fn::Transform")
    },
}
CONDITIONS: Mapping[str, Function] = {
    "Condition": lambda resolver, raw, place: resolver.holds(raw, place),
    "Fn::Equals": equals,
    "Fn::Not": lambda resolver, raw, place: (
        not resolver.holds(_conditions(raw, place, 1)[0], place)
    ),
    "Fn::And": lambda resolver, raw, place: all(
        resolver.holds(one, place) for one in _conditions(raw, place)
    ),
    "Fn::Or": lambda resolver, raw, place: any(
        resolver.holds(one, place) for one in _conditions(raw, place)
    ),
}


def names_in(raw: Any) -> Iterator[str]:
    """Resources and parameters that a value names."""
    if isinstance(raw, list):
        for one in raw:
            yield from names_in(one)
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
            text, own = (argument, {}) if isinstance(argument, str) else (None, {})
            if isinstance(argument, list) and len(argument) == 2:
                text, own = argument
            found = VARIABLE.finditer(text) if isinstance(text, str) else ()
            for one in found:
                variable = one[2].strip()
                if not one[1] and not (isinstance(own, dict) and variable in own):
                    yield variable.split(".")[0]
    for one in raw.values():
        yield from names_in(one)


def is_missing(name: str) -> bool:
    """Whether a name is that of a function, and there is none."""
    return str(name).startswith("Fn::") and name not in FUNCTIONS


DIALECT = TemplateVersion(FUNCTIONS, CONDITIONS, is_missing, names_in)
