"""Intrinsic template functions, with one function table per template version. Pure.

A function call is a map whose only key is the function name. Values from a resource that does not
exist yet are UNKNOWN, and so is everything derived from them.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from urllib.parse import quote, urlencode, uses_netloc

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template import value_checks
from ringstack.services.orchestration.template.resolver import (
    OMITTED,
    UNKNOWN,
    Function,
    Resolver,
    arguments,
    as_text,
    has_unknown,
    json_size,
    value_at_path,
)

SCANNED_CHARS = 16  # Scanning this many characters costs as much as generating one.
SPLIT_CHARS = 7  # Cost, in characters, of searching one split piece for another name.
DIGESTS: tuple[str, ...] = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
DIGESTS += ("sha3_224", "sha3_256", "sha3_384", "sha3_512", "blake2b", "blake2s")


def _path(resolver: Resolver, raw: Any, location: str) -> list[Any]:
    path = raw if isinstance(raw, list) else [raw]
    if not path:
        raise TemplateFault("expected a name", location)
    return [resolver.value(step, location) for step in path]


def get_param(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `get_param`: return a parameter or a part of it."""
    name, *path = _path(resolver, raw, location)
    if UNKNOWN in (name, *path):
        return UNKNOWN
    return value_at_path(resolver.scope.parameter(str(name)), path, resolver.charge)


def get_resource(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `get_resource`: return the resource's reference, usually its ID."""
    name = resolver.value(raw, location)
    return name if name is UNKNOWN else resolver.scope.reference(str(name))


def get_attr(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `get_attr`: return a resource attribute or a part of it."""
    name, *path = _path(resolver, raw, location)
    if UNKNOWN in (name, *path):
        return UNKNOWN
    return resolver.scope.attribute(str(name), path)


def get_file(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `get_file`: return the contents of a file."""
    return resolver.scope.file(str(resolver.value(raw, location)))


def list_join(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `list_join`: join one or more lists with a delimiter."""
    if not isinstance(raw, list) or len(raw) < 2:
        raise TemplateFault("expected a delimiter and a list", location)
    lists = [resolver.items(argument, location) for argument in raw[1:]]
    delimiter = resolver.text(raw[0], location)
    items = [UNKNOWN] if UNKNOWN in lists else list(itertools.chain(*lists))
    if delimiter is UNKNOWN or has_unknown(items):
        return UNKNOWN
    pieces = [as_text(item, location) for item in items]
    resolver.charge(sum(map(len, pieces)) + len(pieces) * len(str(delimiter)), location)
    return str(delimiter).join(pieces)


def str_split(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `str_split`: return all parts of a string, or the one at an index."""
    if not isinstance(raw, list) or len(raw) not in {2, 3}:
        raise TemplateFault("expected a delimiter and a string", location)
    delimiter, text = resolver.text(raw[0], location), resolver.value(raw[1], location)
    index_argument = resolver.value(raw[2:], location)
    if has_unknown([delimiter, text, index_argument]):
        return UNKNOWN
    if text is None:
        return None
    if not delimiter:
        raise TemplateFault("the delimiter is empty", location)
    parts = as_text(text, location).split(delimiter)
    if len(raw) == 2:
        return parts
    index = value_checks.as_integer(index_argument[0] if index_argument else None, location)
    if not -len(parts) <= index < len(parts):
        raise TemplateFault(f"index {index} is out of range", location)
    return parts[index]


def _str_replace(strictness: int) -> Function:
    """Build a `str_replace` variant.

    Strictness 1 rejects a parameter that is absent from the string. Strictness 2 also rejects empty
    values.
    """

    def replace(resolver: Resolver, raw: Any, location: str) -> Any:
        template, params = arguments(raw, location, "template", "params")
        text, replacements = resolver.text(template, location), resolver.value(params, location)
        if text is UNKNOWN or replacements is UNKNOWN:
            return UNKNOWN
        if not isinstance(replacements, dict):
            raise TemplateFault('"params" must be an object', location)
        if has_unknown(replacements):
            return UNKNOWN
        for name, value in replacements.items():
            if (strictness and str(name) not in text) or (
                strictness > 1 and value in (None, "", [], {})
            ):
                raise TemplateFault(
                    f'"{name}" does not occur in the template string, or has no value', location
                )
        values = {str(name): as_text(value, location) for name, value in replacements.items()}
        resolver.charge(len(values) * len(text) // SCANNED_CHARS, location)
        occurrences = {name: text.count(name) for name in values if name}
        resolver.charge(sum(occurrences.values()) * len(values) * SPLIT_CHARS, location)
        resolver.charge(
            sum(count * len(values[name]) for name, count in occurrences.items()), location
        )
        return replace_all(text, values)

    return replace


def replace_all(text: str, values: Mapping[str, str]) -> str:
    """Replace all keys of `values` in `text`, longest key first.

    Substituted values are never searched for further keys.
    """
    pieces = [text]  # Pieces at odd indexes are substituted values.
    for name in sorted((name for name in values if name), key=lambda name: (-len(name), name)):
        if name not in text:
            continue
        new_pieces: list[str] = []
        for index, piece in enumerate(pieces):
            if index % 2:
                new_pieces.append(piece)
                continue
            first, *others = piece.split(name)
            new_pieces.append(first)
            for remainder in others:
                new_pieces += (values[name], remainder)
        pieces = new_pieces
    return "".join(pieces)


def repeat(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `repeat`: expand a template for each item or combination of items."""
    each, template, permutations = arguments(
        raw, location, "for_each", "template", optional=("permutations",)
    )
    for_each = resolver.value(each, location)
    if has_unknown(for_each):
        return UNKNOWN
    if not isinstance(for_each, dict) or any(
        not isinstance(items, list | dict | None) for items in for_each.values()
    ):
        raise TemplateFault('"for_each" must be an object of lists', location)
    lists = [list(items or ()) for items in for_each.values()]
    if permutations not in (None, True) and len(set(map(len, lists))) > 1:
        raise TemplateFault("without permutations, all lists must have the same length", location)
    combinations = (
        itertools.product(*lists) if permutations in (None, True) else zip(*lists, strict=True)
    )
    results = []
    for values in combinations:
        expanded = _substituted(
            resolver, template, dict(zip(map(str, for_each), values, strict=True)), location
        )
        results.append(resolver.charge_result(resolver.value(expanded, location), location))
    return [result for result in results if result is not OMITTED]


def _substituted(
    resolver: Resolver, template: Any, values: Mapping[str, Any], location: str
) -> Any:
    if isinstance(template, str):
        if template in values:
            return values[template]
        texts = {name: as_text(value, location) for name, value in values.items() if name}
        added_chars = sum(template.count(name) * len(text) for name, text in texts.items())
        resolver.charge(len(template) + added_chars, location)
        return replace_all(template, texts)
    if isinstance(template, list):
        return [_substituted(resolver, item, values, location) for item in template]
    if isinstance(template, dict):
        expanded = {}
        for name, item in template.items():
            key = _substituted(resolver, name, values, location)
            value_checks.check_map_key(key, location)
            expanded[key] = _substituted(resolver, item, values, location)
        return expanded
    return template


def digest(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `digest`: return the hexadecimal hash of a string."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected an algorithm and a string", location)
    algorithm, text = resolver.text(raw[0], location), resolver.text(raw[1], location)
    if UNKNOWN in (algorithm, text):
        return UNKNOWN
    if algorithm.lower() not in DIGESTS:
        raise TemplateFault(f'"{algorithm}" is not one of {", ".join(DIGESTS)}', location)
    # The encoding matches Heat's.
    data = text.encode("latin-1" if max(text, default="") <= "\xff" else "utf-8")
    return hashlib.new(algorithm.lower(), data, usedforsecurity=False).hexdigest()


def map_merge(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `map_merge`: merge maps, with later ones taking precedence."""
    merged: dict[str, Any] = {}
    maps = resolver.items(raw, location)
    for mapping in [maps] if maps is UNKNOWN else maps:
        if mapping is UNKNOWN:
            return UNKNOWN
        if mapping is not None and not isinstance(mapping, dict):
            raise TemplateFault("only maps can be merged", location)
        merged |= mapping or {}
    return merged


def map_replace(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `map_replace`: replace keys and values in a map."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected a map and a map of replacements", location)
    mapping, changes = resolver.value(raw[0], location), resolver.value(raw[1], location)
    if mapping is UNKNOWN or has_unknown(changes):
        return UNKNOWN
    keys, values = (
        argument or {}
        for argument in arguments(changes or {}, location, optional=("keys", "values"))
    )
    if not all(isinstance(argument, dict) for argument in (mapping or {}, keys, values)):
        raise TemplateFault("expected a map and a map of replacements", location)
    for name in mapping or {}:
        if keys.get(name) is not None:
            value_checks.check_map_key(keys[name], location)
    names = {name: name if keys.get(name) is None else keys[name] for name in mapping or {}}
    if len(set(names.values())) < len(names):
        raise TemplateFault("the replacement would produce duplicate keys", location)

    def new(value: Any) -> Any:
        return values.get(value, value) if isinstance(value, (str, int, float, bool)) else value

    return {names[name]: new(value) for name, value in (mapping or {}).items()}


def if_condition(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `if`: select a value by a condition."""
    if not isinstance(raw, list) or len(raw) not in {2, 3}:
        raise TemplateFault("expected a condition, a value if true, and a value if false", location)
    if resolver.evaluate_condition(raw[0], location):
        return resolver.value(raw[1], location)
    return resolver.value(raw[2], location) if len(raw) == 3 else OMITTED


def filter_list(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `filter`: return a list without the given values."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected the values to remove and a list", location)
    values, items = resolver.items(raw[0], location), resolver.value(raw[1], location)
    if has_unknown([values, items]):
        return UNKNOWN
    if items is None:
        return None
    if not isinstance(items, list):
        raise TemplateFault("expected a list", location)
    resolver.charge(len(values) * len(items), location)
    return [item for item in items if item not in values]


def make_url(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `make_url`: build a URL, percent-encoding each component."""
    names = ("scheme", "username", "password", "host", "port", "path", "query", "fragment")
    components = [
        resolver.value_or(None, part, location) for part in arguments(raw, location, optional=names)
    ]
    if has_unknown(components):
        return UNKNOWN
    scheme, user, password, host, port, path, query, fragment = components
    if port not in (None, "") and not (
        str(port).isdecimal() and 0 < value_checks.as_integer(port, location) < 1 << 16
    ):
        raise TemplateFault("the port must be a number from 1 to 65535", location)
    if ":" in str(scheme):
        raise TemplateFault("the scheme must not contain a colon", location)
    if query and not isinstance(query, dict):
        raise TemplateFault("the query must be a map", location)
    url = f"{scheme}:" if scheme else ""
    if host:
        userinfo = quote(str(user), safe="") if user else ""
        userinfo += f":{quote(str(password), safe='')}" if password else ""
        name = f"[{host}]" if ":" in str(host) and not str(host).startswith("[") else str(host)
        url += f"//{userinfo}{'@' if userinfo else ''}{quote(name, safe='[]:')}" + (
            f":{port}" if port else ""
        )
    elif scheme in uses_netloc and scheme:
        url += "//"
    if path:
        url += ("" if str(path).startswith("/") or not host else "/") + quote(str(path))
    url += f"?{urlencode(query, safe='/')}" if query else ""
    return url + (f"#{quote(str(fragment))}" if fragment else "")


def _concat(*, unique: bool) -> Function:
    def concat(resolver: Resolver, raw: Any, location: str) -> Any:
        lists = resolver.items(raw, location)
        if lists is UNKNOWN or UNKNOWN in lists or (unique and has_unknown(lists)):
            return UNKNOWN
        if any(not isinstance(argument, list | None) for argument in lists):
            raise TemplateFault("expected lists", location)
        items = list(itertools.chain(*filter(None, lists)))
        resolver.charge(len(items) ** 2 if unique else 0, location)
        return [item for index, item in enumerate(items) if not unique or item not in items[:index]]

    return concat


def contains(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `contains`: return True if a list or string contains the value."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected a value and a list or string to search", location)
    value, sequence = resolver.value(raw[0], location), resolver.value(raw[1], location)
    if has_unknown([value, sequence]):
        return UNKNOWN
    if not sequence:
        return False
    if isinstance(sequence, dict):
        value_checks.check_scalar(value, location)
    elif not isinstance(sequence, list) and not (
        isinstance(sequence, str) and isinstance(value, str)
    ):
        raise TemplateFault("expected a value and a list, or two strings", location)
    return value in sequence


def yaql(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `yaql`: apply an expression to its data."""
    expression, raw_data = arguments(raw, location, "expression", optional=("data",))
    text = resolver.value(expression, location)
    data = resolver.value_or({}, raw_data, location) if "data" in raw else {}
    if text is UNKNOWN:
        return UNKNOWN
    if not isinstance(text, str):
        raise TemplateFault('"expression" must be a string', location)
    resolver.charge(len(text) + json_size(data), location)
    return resolver.scope.evaluate(text, UNKNOWN if has_unknown(data) else data, location)


def resource_facade(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `resource_facade`: return a setting of the stack's parent resource."""
    names = ("metadata", "deletion_policy", "update_policy")
    if raw not in names:
        raise TemplateFault(f"expected one of {', '.join(names)}", location)
    return resolver.scope.facade(raw)


def equals(resolver: Resolver, raw: Any, location: str) -> Any:
    """Evaluate `equals`: return True if two values are equal."""
    if not isinstance(raw, list) or len(raw) != 2:
        raise TemplateFault("expected two values", location)
    return resolver.value(raw[0], location) == resolver.value(raw[1], location)


def _all_or_any(combine: Callable[[Iterator[bool]], bool]) -> Function:
    def evaluate_conditions(resolver: Resolver, raw: Any, location: str) -> Any:
        if not isinstance(raw, list) or len(raw) < 2:
            raise TemplateFault("expected at least two conditions", location)
        return combine(resolver.evaluate_condition(condition, location) for condition in raw)

    return evaluate_conditions


CONDITIONS: Mapping[str, Function] = {
    "equals": equals,
    "not": lambda resolver, raw, location: not resolver.evaluate_condition(raw, location),
    "and": _all_or_any(all),
    "or": _all_or_any(any),
}


def conditions_of(version: str) -> dict[str, Function]:
    """Return the condition functions of a template version."""
    later = {"contains": contains, "yaql": yaql}
    return {**CONDITIONS, **(later if version >= "2017-09-01" else {})}


FUNCTIONS_BY_VERSION: Mapping[str, Mapping[str, Function]] = {
    "2013-05-23": {
        "get_param": get_param,
        "get_resource": get_resource,
        "get_attr": get_attr,
        "get_file": get_file,
        "list_join": list_join,
        "str_replace": _str_replace(0),
        "resource_facade": resource_facade,
    },
    "2015-04-30": {"repeat": repeat, "digest": digest},
    "2015-10-15": {"str_split": str_split},
    "2016-04-08": {"map_merge": map_merge},
    "2016-10-14": {"yaql": yaql, "map_replace": map_replace, "if": if_condition},
    "2017-02-24": {"filter": filter_list, "str_replace_strict": _str_replace(1)},
    "2017-09-01": {
        "make_url": make_url,
        "list_concat": _concat(unique=False),
        "list_concat_unique": _concat(unique=True),
        "contains": contains,
        "str_replace_vstrict": _str_replace(2),
    },
}


def functions_of(version: str) -> dict[str, Function]:
    """Return the intrinsic functions of a template version."""
    return {
        name: function
        for since, added in FUNCTIONS_BY_VERSION.items()
        if since <= version
        for name, function in added.items()
    }


def attributes_in(
    raw: Any, is_true: Callable[[Any], bool] | None = None
) -> Iterator[tuple[str, str]]:
    """Yield the (resource, attribute) pairs of literal `get_attr` calls in `raw`.

    If `is_true` is given, it evaluates conditions, and only the selected `if` branches are
    searched.
    """
    if isinstance(raw, dict):
        if is_true and len(raw) == 1 and isinstance(choice := raw.get("if"), list) and choice:
            yield from attributes_in(choice[1:2] if is_true(choice[0]) else choice[2:], is_true)
            return
        argument = raw.get("get_attr") if len(raw) == 1 else None
        if isinstance(argument, list) and len(argument) > 1:
            name, attribute, *_ = argument
            if isinstance(name, str) and isinstance(attribute, str):
                yield name, attribute
        for item in raw.values():
            yield from attributes_in(item, is_true)
    elif isinstance(raw, list):
        for item in raw:
            yield from attributes_in(item, is_true)


def names_in(raw: Any) -> Iterator[str]:
    """Yield the names used in `get_resource`, `get_attr` and `Ref` calls.

    `Ref`, which exists in the first HOT version, can also name parameters.
    """
    if isinstance(raw, dict):
        if len(raw) == 1:
            name, argument = next(iter(raw.items()))
            if name in {"get_resource", "Ref"} and isinstance(argument, str):
                yield argument
            if name == "get_attr" and isinstance(argument, (str, list)) and argument:
                first = argument if isinstance(argument, str) else argument[0]
                if isinstance(first, str):
                    yield first
        for item in raw.values():
            yield from names_in(item)
    elif isinstance(raw, list):
        for item in raw:
            yield from names_in(item)
