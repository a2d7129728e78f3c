"""The functions of templates: each language version has its own table of them. Pure.

A function is an object with one key, its name. What a resource will only tell when it is there is UNKNOWN until then, and so is
everything that is made of it.
"""

from __future__ import annotations

import hashlib
import itertools
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol
from urllib.parse import quote, urlencode, uses_netloc

import msgspec

from stackd.fault import Placeholder, TemplateFault
from stackd.template.hot import nearest

RESULT_CHARS_MAX = 4 << 20  # of all that one value becomes
STEP_CHARS = 400  # what the answer of a function counts besides
SCANNED_CHARS = 16  # that cost as much to look through as one to make
SPLIT_CHARS = 7  # that cost as much as looking for a name beside another one
DECODED_CHARS = 4  # of JSON in a text that cost as much to read as one to make
DIGESTS: tuple[str, ...] = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
DIGESTS += ("sha3_224", "sha3_256", "sha3_384", "sha3_512", "blake2b", "blake2s")


class Unknown(Placeholder):
    """What will be known when a resource is there."""

    def __repr__(self) -> str:
        return "<known later>"


UNKNOWN = Unknown()


def has_unknown(value: Any) -> bool:
    """Whether a value, or anything in it, is known later."""
    if isinstance(value, dict):
        return any(map(has_unknown, value.values()))
    return any(map(has_unknown, value)) if isinstance(value, list) else value is UNKNOWN


Evaluate = Callable[
    [str, Any, str], Any
]  # an expression, its data, its place: see `stackd.template.yaql_client`


class Scope(Protocol):
    """What functions ask about."""

    version: str
    evaluate: Evaluate

    def parameter(self, name: str) -> Any:
        """A parameter's value. Raises TemplateFault."""
        ...

    def reference(self, name: str) -> Any:
        """How others name a resource; UNKNOWN before it is there. Raises TemplateFault."""
        ...

    def attribute(self, name: str, path: Sequence[Any]) -> Any:
        """An attribute of a resource, or a part of it; without a path all of them."""
        ...

    def file(self, name: str) -> str:
        """The text of a file that came with the template. Raises TemplateFault."""
        ...

    def condition(self, name: str) -> bool:
        """Whether a named condition holds. Raises TemplateFault."""
        ...

    def facade(self, name: str) -> Any:
        """`metadata`, `deletion_policy` or `update_policy` of the resource that this stack is in its parent."""
        ...

    def has_parameter(self, name: str) -> bool:
        """Whether a name is that of a parameter, and of no resource."""
        ...

    def mapping(self, name: str) -> Any:
        """A table of the template. Raises TemplateFault."""
        ...

    def imported(self, name: str) -> Any:
        """What another stack exports under a name. Raises TemplateFault."""
        ...


Function = Callable[["Resolver", Any, str], Any]


class TemplateVersion(NamedTuple):
    """What a version of a language has: functions, those of conditions, whether a name must be one and is none, and which names a value has in it."""

    functions: Mapping[str, Function]
    conditions: Mapping[str, Function]
    is_missing: Callable[[str], bool]
    names_in: Callable[[Any], Iterator[str]]


class Resolver:
    """Works out values in one scope."""

    def __init__(self, scope: Scope, dialect: TemplateVersion) -> None:
        self.scope = scope
        self._dialect = dialect
        self.chars = 0

    def value(self, raw: Any, place: str) -> Any:
        """A value without functions. Raises TemplateFault."""
        if isinstance(raw, dict):
            function = self.function(raw, place)
            if function is not None:
                name, argument = next(iter(raw.items()))
                return self.bounded(function(self, argument, f"{place}.{name}"), place)
            made = {name: self.value(one, f"{place}.{name}") for name, one in raw.items()}
            return {name: one for name, one in made.items() if one is not NOTHING}
        if isinstance(raw, list):
            found = [self.value(one, f"{place}[{at}]") for at, one in enumerate(raw)]
            return [one for one in found if one is not NOTHING]
        return raw

    def function(self, raw: Mapping[str, Any], place: str) -> Function | None:
        """What an object calls, if it does. Raises TemplateFault for functions that were removed."""
        if len(raw) != 1:
            return None
        name = next(iter(raw))
        if self._dialect.is_missing(name):
            text = f'the function "{name}" is not in version {self.scope.version}'
            raise TemplateFault(text, place)
        return self._dialect.functions.get(
            name
        )  # what later versions call a function is data in earlier ones

    def bounded(self, found: Any, place: str) -> Any:
        """Refuse what grows without end: functions may make much of little. Raises TemplateFault."""
        self.count(STEP_CHARS + weight(found), place)
        return found

    def count(self, chars: int, place: str) -> None:
        """So much is about to be made. Raises TemplateFault."""
        self.chars += chars
        if self.chars > RESULT_CHARS_MAX:
            raise TemplateFault("its functions make too much of it", place)

    def text(self, raw: Any, place: str) -> Any:
        """A value that must be text."""
        found = self.value(raw, place)
        return UNKNOWN if has_unknown(found) else as_text(found, place)

    def items(self, raw: Any, place: str) -> Any:
        """A value that must be a list; null is an empty one."""
        found = self.value(raw, place)
        if found is None or found is NOTHING:
            return []
        if found is not UNKNOWN and not isinstance(found, list):
            raise TemplateFault("it must be a list", place)
        return found

    def holds(self, raw: Any, place: str) -> bool:
        """A condition: its name, a boolean, or a function of conditions."""
        if isinstance(raw, bool):
            return raw
        if isinstance(raw, str):
            return self.scope.condition(raw)
        if isinstance(raw, dict) and len(raw) == 1:
            name, argument = next(iter(raw.items()))
            known = self._dialect.conditions
            if name in known:
                return bool(known[name](self, argument, f"{place}.{name}"))
            if name == "get_param":
                return bool(self.value(raw, place))
            text = f'"{name}" cannot be asked in a condition{nearest(name, known)}'
            raise TemplateFault(text, place)
        raise TemplateFault("it is no condition", place)


class Nothing(Placeholder):
    """What `if` leaves out of the list or object around it."""


NOTHING = Nothing()


def as_text(value: Any, place: str) -> str:
    """A value as it stands in text. Raises TemplateFault."""
    if value is None:
        return ""
    if isinstance(value, str):
        return value
    if isinstance(value, (bool, int, float)):
        return str(value)
    if isinstance(value, (dict, list)):
        return json.dumps(value, sort_keys=True)
    raise TemplateFault("it cannot be text", place)


def arguments(value: Any, place: str, *names: str, optional: Sequence[str] = ()) -> list[Any]:
    """The named arguments of a function, unresolved. Raises TemplateFault."""
    if not isinstance(value, dict):
        raise TemplateFault(f"it needs {', '.join(names)}", place)
    for name in value:
        if name not in names and name not in optional:
            raise TemplateFault(f'"{name}" is none of {", ".join((*names, *optional))}', place)
    missing = [name for name in names if name not in value]
    if missing:
        raise TemplateFault(f'"{missing[0]}" is missing', place)
    return [value.get(name) for name in (*names, *optional)]


def weight(value: Any) -> int:
    """Roughly how many characters a value is as JSON: what is in it counts as often as it is there."""
    waiting, found = [value], 0
    while waiting and found <= RESULT_CHARS_MAX:
        one = waiting.pop()
        found += 1 + (len(one) if isinstance(one, str) else 0)
        if isinstance(one, dict):
            waiting += (*one, *one.values())
        elif isinstance(one, list):
            waiting += one
    return found


def part_of(value: Any, path: Sequence[Any], count: Callable[[int, str], None]) -> Any:
    """Something inside a value by keys and positions; None when it is not there. `count`: see `Resolver.count`."""
    for step in path:
        if value is UNKNOWN:
            return UNKNOWN
        if isinstance(value, str):
            count(len(value) // DECODED_CHARS, str(step))
            try:
                value = msgspec.json.decode(value)
            except msgspec.MsgspecError:
                return None
        try:
            value = value[int(step)] if isinstance(value, list) else value[step]
        except (KeyError, IndexError, ValueError, TypeError):
            return None
    return value


def _path(resolver: Resolver, raw: Any, place: str) -> list[Any]:
    path = raw if isinstance(raw, list) else [raw]
    if not path:
        raise TemplateFault("it needs a name", place)
    return [resolver.value(one, place) for one in path]


def get_param(resolver: Resolver, raw: Any, place: str) -> Any:
    """A parameter, or a part of it."""
    name, *path = _path(resolver, raw, place)
    if UNKNOWN in (name, *path):
        return UNKNOWN
    return part_of(resolver.scope.parameter(str(name)), path, resolver.count)


def get_resource(resolver: Resolver, raw: Any, place: str) -> Any:
    """What stands for a resource in its service."""
    name = resolver.value(raw, place)
    return name if name is UNKNOWN else resolver.scope.reference(str(name))


def get_attr(resolver: Resolver, raw: Any, place: str) -> Any:
    """What a resource tells, or a part of it."""
    name, *path = _path(resolver, raw, place)
    if UNKNOWN in (name, *path):
        return UNKNOWN
    return resolver.scope.attribute(str(name), path)


def get_file(resolver: Resolver, raw: Any, place: str) -> Any:
    """A function for including a file inline."""
    return resolver.scope.file(str(resolver.value(raw, place)))


def list_join(resolver: Resolver, raw: Any, place: str) -> Any:
    """Text of lists with something between."""
    if not isinstance(raw, list) or len(raw) < 2:
        raise TemplateFault("it needs a delimiter and a list", place)
    lists = [resolver.items(one, place) for one in raw[1:]]
    delimiter = resolver.text(raw[0], place)
    found = [UNKNOWN] if UNKNOWN in lists else list(itertools.chain(*lists))
    if delimiter is UNKNOWN or has_unknown(found):
        return UNKNOWN
    pieces = [as_text(one, place) for one in found]
    resolver.count(sum(map(len, pieces)) + len(pieces) * len(str(delimiter)), place)
    return str(delimiter).join(pieces)


def str_split(resolver: Resolver, raw: Any, place: str) -> Any:
    """The parts of a text, or one of them."""
    if not isinstance(raw, list) or len(raw) not in {2, 3}:
        raise TemplateFault("it needs a delimiter and a text", place)
    delimiter, text = resolver.text(raw[0], place), resolver.value(raw[1], place)
    which = resolver.value(raw[2:], place)
    if has_unknown([delimiter, text, which]):
        return UNKNOWN
    if text is None:
        return None
    if not delimiter:
        raise TemplateFault("the delimiter is empty", place)
    found = as_text(text, place).split(delimiter)
    if len(raw) == 2:
        return found
    at = int(which[0])
    if not -len(found) <= at < len(found):
        raise TemplateFault(f"there is no part {at}", place)
    return found[at]


def _str_replace(strictness: int) -> Function:
    """How much is wrong: 1, a name that the text does not have; 2, also an empty value."""

    def replace(resolver: Resolver, raw: Any, place: str) -> Any:
        template, params = arguments(raw, place, "template", "params")
        text, found = resolver.text(template, place), resolver.value(params, place)
        if text is UNKNOWN or found is UNKNOWN:
            return UNKNOWN
        if not isinstance(found, dict):
            raise TemplateFault('"params" must be an object', place)
        if has_unknown(found):
            return UNKNOWN
        for name, value in found.items():
            if (strictness and str(name) not in text) or (
                strictness > 1 and value in (None, "", [], {})
            ):
                raise TemplateFault(f'"{name}" is not in the text, or has no value', place)
        values = {str(name): as_text(value, place) for name, value in found.items()}
        resolver.count(len(values) * len(text) // SCANNED_CHARS, place)
        places = {name: text.count(name) for name in values if name}
        resolver.count(sum(places.values()) * len(values) * SPLIT_CHARS, place)
        resolver.count(sum(count * len(values[name]) for name, count in places.items()), place)
        return replaced(text, values)

    return replace


def replaced(text: str, values: Mapping[str, str]) -> str:
    """Text with all names replaced at once, the longest first, so that no value is looked through for names."""
    pieces = [text]  # every other one is a value by now
    for name in sorted((name for name in values if name), key=lambda name: (-len(name), name)):
        if name not in text:
            continue
        found: list[str] = []
        for at, piece in enumerate(pieces):
            if at % 2:
                found.append(piece)
                continue
            first, *others = piece.split(name)
            found.append(first)
            for one in others:
                found += (values[name], one)
        pieces = found
    return "".join(pieces)


def repeat(resolver: Resolver, raw: Any, place: str) -> Any:
    """A value made anew for each item of some lists, or each combination of them."""
    each, template, permutations = arguments(
        raw, place, "for_each", "template", optional=("permutations",)
    )
    found = resolver.value(each, place)
    if has_unknown(found):
        return UNKNOWN
    if not isinstance(found, dict) or any(
        not isinstance(one, list | dict | None) for one in found.values()
    ):
        raise TemplateFault('"for_each" must be an object of lists', place)
    lists = [list(one or ()) for one in found.values()]
    if permutations not in (None, True) and len(set(map(len, lists))) > 1:
        raise TemplateFault("without permutations all lists must be of one length", place)
    several = (
        itertools.product(*lists) if permutations in (None, True) else zip(*lists, strict=True)
    )
    made = []
    for values in several:
        one = _substituted(
            resolver, template, dict(zip(map(str, found), values, strict=True)), place
        )
        made.append(resolver.bounded(resolver.value(one, place), place))
    return [one for one in made if one is not NOTHING]


def _substituted(resolver: Resolver, template: Any, values: Mapping[str, Any], place: str) -> Any:
    if isinstance(template, str):
        if template in values:
            return values[template]
        texts = {name: as_text(one, place) for name, one in values.items() if name}
        more = sum(template.count(name) * len(text) for name, text in texts.items())
        resolver.count(len(template) + more, place)
        return replaced(template, texts)
    if isinstance(template, list):
        return [_substituted(resolver, one, values, place) for one in template]
    if isinstance(template, dict):
        return {
            _substituted(resolver, name, values, place): _substituted(resolver, one, values, place)
            for name, one in template.items()
        }
    return template


def digest(resolver: Resolver, raw: Any, place: str) -> Any:
    """A hash of a text, in hex."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs an algorithm and a text", place)
    algorithm, text = resolver.text(raw[0], place), resolver.text(raw[1], place)
    if UNKNOWN in (algorithm, text):
        return UNKNOWN
    if algorithm.lower() not in DIGESTS:
        raise TemplateFault(f'"{algorithm}" is none of {", ".join(DIGESTS)}', place)
    data = text.encode("latin-1" if max(text, default="") <= "\xff" else "utf-8")  # as Heat does
    return hashlib.new(algorithm.lower(), data, usedforsecurity=False).hexdigest()


def map_merge(resolver: Resolver, raw: Any, place: str) -> Any:
    """Objects in one; the later ones count."""
    found: dict[str, Any] = {}
    several = resolver.items(raw, place)
    for one in [several] if several is UNKNOWN else several:
        if one is UNKNOWN:
            return UNKNOWN
        if one is not None and not isinstance(one, dict):
            raise TemplateFault("it merges objects alone", place)
        found |= one or {}
    return found


def map_replace(resolver: Resolver, raw: Any, place: str) -> Any:
    """An object with other keys and values."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs an object and what to replace in it", place)
    found, changes = resolver.value(raw[0], place), resolver.value(raw[1], place)
    if found is UNKNOWN or has_unknown(changes):
        return UNKNOWN
    keys, values = (
        one or {} for one in arguments(changes or {}, place, optional=("keys", "values"))
    )
    names = {name: name if keys.get(name) is None else keys[name] for name in found or {}}
    if len(set(names.values())) < len(names):
        raise TemplateFault("two keys would be the same", place)

    def new(value: Any) -> Any:
        return values.get(value, value) if isinstance(value, (str, int, float, bool)) else value

    return {names[name]: new(value) for name, value in (found or {}).items()}


def choose(resolver: Resolver, raw: Any, place: str) -> Any:
    """`if`: a value by a condition."""
    if not isinstance(raw, list) or len(raw) not in {2, 3}:
        raise TemplateFault("it needs a condition, a value, and another if it does not hold", place)
    if resolver.holds(raw[0], place):
        return resolver.value(raw[1], place)
    return resolver.value(raw[2], place) if len(raw) == 3 else NOTHING


def without(resolver: Resolver, raw: Any, place: str) -> Any:
    """`filter`: a list without some values."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs values and a list", place)
    values, items = resolver.items(raw[0], place), resolver.value(raw[1], place)
    if has_unknown([values, items]):
        return UNKNOWN
    if items is None:
        return None
    if not isinstance(items, list):
        raise TemplateFault("it must be a list", place)
    resolver.count(len(values) * len(items), place)
    return [one for one in items if one not in values]


def make_url(resolver: Resolver, raw: Any, place: str) -> Any:
    """A URL of its parts, each written as URLs want it."""
    names = ("scheme", "username", "password", "host", "port", "path", "query", "fragment")
    found = [resolver.value(one, place) for one in arguments(raw, place, optional=names)]
    if has_unknown(found):
        return UNKNOWN
    scheme, user, password, host, port, path, query, fragment = found
    if port not in (None, "") and not (str(port).isdecimal() and 0 < int(port) < 1 << 16):
        raise TemplateFault("its port is none", place)
    if ":" in str(scheme):
        raise TemplateFault("its scheme has a colon", place)
    url = f"{scheme}:" if scheme else ""
    if host:
        who = quote(str(user), safe="") if user else ""
        who += f":{quote(str(password), safe='')}" if password else ""
        name = f"[{host}]" if ":" in str(host) and not str(host).startswith("[") else str(host)
        url += f"//{who}{'@' if who else ''}{quote(name, safe='[]:')}" + (
            f":{port}" if port else ""
        )
    elif scheme in uses_netloc and scheme:
        url += "//"
    if path:
        url += ("" if str(path).startswith("/") or not host else "/") + quote(str(path))
    url += f"?{urlencode(query, safe='/')}" if query else ""
    return url + (f"#{quote(str(fragment))}" if fragment else "")


def _concat(*, unique: bool) -> Function:
    def concat(resolver: Resolver, raw: Any, place: str) -> Any:
        lists = resolver.items(raw, place)
        if lists is UNKNOWN or UNKNOWN in lists or (unique and has_unknown(lists)):
            return UNKNOWN
        if any(not isinstance(one, list | None) for one in lists):
            raise TemplateFault("it needs lists", place)
        found = list(itertools.chain(*filter(None, lists)))
        resolver.count(len(found) ** 2 if unique else 0, place)
        return [one for at, one in enumerate(found) if not unique or one not in found[:at]]

    return concat


def contains(resolver: Resolver, raw: Any, place: str) -> Any:
    """Whether a list or a text has something."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs a value and where to look for it", place)
    value, sequence = resolver.value(raw[0], place), resolver.value(raw[1], place)
    return UNKNOWN if has_unknown([value, sequence]) else value in (sequence or [])


def yaql(resolver: Resolver, raw: Any, place: str) -> Any:
    """What an expression makes of data."""
    expression, given = arguments(raw, place, "expression", optional=("data",))
    text = resolver.value(expression, place)
    data = resolver.value(given, place) if "data" in raw else {}
    if text is UNKNOWN:
        return UNKNOWN
    if not isinstance(text, str):
        raise TemplateFault('"expression" must be a text', place)
    resolver.count(len(text) + weight(data), place)
    return resolver.scope.evaluate(text, UNKNOWN if has_unknown(data) else data, place)


def facade(resolver: Resolver, raw: Any, place: str) -> Any:
    """Of the resource that this stack is in its parent."""
    names = ("metadata", "deletion_policy", "update_policy")
    if raw not in names:
        raise TemplateFault(f"it is one of {', '.join(names)}", place)
    return resolver.scope.facade(raw)


def equals(resolver: Resolver, raw: Any, place: str) -> Any:
    """Whether two values are the same."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("it needs two values", place)
    return resolver.value(raw[0], place) == resolver.value(raw[1], place)


def _all_or_any(combine: Callable[[Iterator[bool]], bool]) -> Function:
    def several(resolver: Resolver, raw: Any, place: str) -> Any:
        if not isinstance(raw, list) or len(raw) < 2:
            raise TemplateFault("it needs two conditions or more", place)
        return combine(resolver.holds(one, place) for one in raw)

    return several


CONDITIONS: Mapping[str, Function] = {
    "equals": equals,
    "not": lambda resolver, raw, place: not resolver.holds(raw, place),
    "and": _all_or_any(all),
    "or": _all_or_any(any),
}


def conditions_of(version: str) -> dict[str, Function]:
    """What conditions of a language version may ask."""
    later = {"contains": contains, "yaql": yaql}
    return {**CONDITIONS, **(later if version >= "2017-09-01" else {})}


SINCE: Mapping[str, Mapping[str, Function]] = {
    "2013-05-23": {
        "get_param": get_param,
        "get_resource": get_resource,
        "get_attr": get_attr,
        "get_file": get_file,
        "list_join": list_join,
        "str_replace": _str_replace(0),
        "resource_facade": facade,
    },
    "2015-04-30": {"repeat": repeat, "digest": digest},
    "2015-10-15": {"str_split": str_split},
    "2016-04-08": {"map_merge": map_merge},
    "2016-10-14": {"yaql": yaql, "map_replace": map_replace, "if": choose},
    "2017-02-24": {"filter": without, "str_replace_strict": _str_replace(1)},
    "2017-09-01": {
        "make_url": make_url,
        "list_concat": _concat(unique=False),
        "list_concat_unique": _concat(unique=True),
        "contains": contains,
        "str_replace_vstrict": _str_replace(2),
    },
}


def functions_of(version: str) -> dict[str, Function]:
    """What a language version has."""
    return {
        name: one for since, some in SINCE.items() if since <= version for name, one in some.items()
    }


def attributes_in(
    raw: Any, holds: Callable[[Any], bool] | None = None
) -> Iterator[tuple[str, str]]:
    """Resources with the attributes that a value asks them for, where both are written out; with `holds` only in branches that are taken."""
    if isinstance(raw, dict):
        if holds and len(raw) == 1 and isinstance(choice := raw.get("if"), list) and choice:
            yield from attributes_in(choice[1:2] if holds(choice[0]) else choice[2:], holds)
            return
        asked = raw.get("get_attr") if len(raw) == 1 else None
        if isinstance(asked, list) and len(asked) > 1:
            name, attribute, *_ = asked
            if isinstance(name, str) and isinstance(attribute, str):
                yield name, attribute
        for one in raw.values():
            yield from attributes_in(one, holds)
    elif isinstance(raw, list):
        for one in raw:
            yield from attributes_in(one, holds)


def names_in(raw: Any) -> Iterator[str]:
    """Resources that a value names by `get_resource` or `get_attr`; by `Ref`, which the first version has, also parameters."""
    if isinstance(raw, dict):
        if len(raw) == 1:
            name, argument = next(iter(raw.items()))
            if name in {"get_resource", "Ref"} and isinstance(argument, str):
                yield argument
            if name == "get_attr" and isinstance(argument, (str, list)) and argument:
                first = argument if isinstance(argument, str) else argument[0]
                if isinstance(first, str):
                    yield first
        for one in raw.values():
            yield from names_in(one)
    elif isinstance(raw, list):
        for one in raw:
            yield from names_in(one)
