"""Validation of operators' YAML files, with line numbers in error messages. Pure.

It uses the same validators as the metric API's request bodies.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import yaml

from core.errors import Refused
from ringstack.services.telemetry.metrics.fault import InputFault
from ringstack.services.telemetry.metrics.validators import Check


def line_of(node: yaml.Node | None, path: Sequence[Any]) -> int:
    """Return the 1-based line of a path's node, or of its deepest existing ancestor."""
    line = 0 if node is None else node.start_mark.line
    for step in path:
        if isinstance(node, yaml.MappingNode):
            entry = next(((key, item) for key, item in node.value if key.value == str(step)), None)
            if entry is None:
                break
            line, node = entry[0].start_mark.line, entry[1]
        elif isinstance(node, yaml.SequenceNode) and isinstance(step, int):
            node = node.value[step]
            line = node.start_mark.line
    return line + 1


def _check_duplicate_keys(node: yaml.Node | None) -> None:
    """Raise Refused for a duplicate key, which YAML would silently ignore."""
    if isinstance(node, yaml.MappingNode):
        seen_keys: set[str] = set()
        for key, item in node.value:
            if str(key.value) in seen_keys:
                line = key.start_mark.line + 1
                raise Refused("BadSettings", f"line {line}: duplicate key {key.value}")
            seen_keys.add(str(key.value))
            _check_duplicate_keys(item)
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            _check_duplicate_keys(item)


def read(source: str, check: Check, loader: type[yaml.SafeLoader] = yaml.SafeLoader) -> Any:
    """Parse and validate YAML, or raise Refused with the line number in its message."""
    try:
        node = yaml.compose(source, loader)
        _check_duplicate_keys(node)
        document = yaml.load(source, loader)  # noqa: S506 - the loader is a SafeLoader
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        line_prefix = f"line {mark.line + 1}: " if mark else ""
        raise Refused("BadSettings", f"{line_prefix}{getattr(error, 'problem', error)}") from None
    # For example, an impossible date.
    except (ValueError, AttributeError, TypeError) as error:
        raise Refused("BadSettings", f"a value cannot be read: {error}") from None
    except RecursionError:
        raise Refused("BadSettings", "line 1: the file is nested too deeply") from None
    try:
        return check({} if document is None else document, ())
    except InputFault as fault:
        reason = fault.reason.removesuffix(" for dictionary value")
        key_path = ".".join(map(str, fault.path))
        line = line_of(node, fault.path)
        raise Refused("BadSettings", f"line {line}: {key_path}: {reason}") from None
