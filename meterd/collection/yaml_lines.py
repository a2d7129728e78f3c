"""Files in YAML that operators write: checked like the body of a request, and a mistake is told with its line. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import yaml

from core.errors import Refused
from meterd.metrics.fault import InputFault
from meterd.metrics.validators import Check


def line_of(node: yaml.Node | None, place: Sequence[Any]) -> int:
    """The line (from 1) of what a path leads to, or of the last thing on the way."""
    line = 0 if node is None else node.start_mark.line
    for step in place:
        if isinstance(node, yaml.MappingNode):
            found = next(((key, item) for key, item in node.value if key.value == str(step)), None)
            if found is None:
                break
            line, node = found[0].start_mark.line, found[1]
        elif isinstance(node, yaml.SequenceNode) and isinstance(step, int):
            node = node.value[step]
            line = node.start_mark.line
    return line + 1


def _check_names(node: yaml.Node | None) -> None:
    """Raise Refused for a name that stands twice: one of the two would be ignored."""
    if isinstance(node, yaml.MappingNode):
        seen: set[str] = set()
        for key, item in node.value:
            if str(key.value) in seen:
                line = key.start_mark.line + 1
                raise Refused("BadSettings", f"line {line}: {key.value} stands there twice")
            seen.add(str(key.value))
            _check_names(item)
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            _check_names(item)


def read(written: str, check: Check, loader: type[yaml.SafeLoader] = yaml.SafeLoader) -> Any:
    """What a text says. Raises Refused, whose message begins with the line."""
    try:
        node = yaml.compose(written, loader)
        _check_names(node)
        given = yaml.load(written, loader)  # noqa: S506 - one of SafeLoader's kind
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        place = f"line {mark.line + 1}: " if mark else ""
        raise Refused("BadSettings", f"{place}{getattr(error, 'problem', error)}") from None
    except (ValueError, AttributeError, TypeError) as error:  # a date that no calendar has, say
        raise Refused("BadSettings", f"a value cannot be read: {error}") from None
    except RecursionError:
        raise Refused("BadSettings", "line 1: it is nested too deeply") from None
    try:
        return check({} if given is None else given, ())
    except InputFault as fault:
        told = fault.reason.removesuffix(" for dictionary value")
        where = ".".join(map(str, fault.path))
        line = line_of(node, fault.path)
        raise Refused("BadSettings", f"line {line}: {where}: {told}") from None
