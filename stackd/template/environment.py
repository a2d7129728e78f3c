"""Environments: values for parameters, and what stands for a type. Pure.

`resource_registry` maps names of types, which may end in `*`, to other types or to templates; below `resources` it does so for one
resource.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from stackd.fault import TemplateFault
from stackd.template.hot import loaded, nearest, section
from stackd.template.parameters import converted

SECTIONS = frozenset(
    {"parameters", "parameter_defaults", "resource_registry", "event_sinks"}
    | {"encrypted_param_names", "parameter_merge_strategies"}
)
REGISTRY_MAX = 1000  # entries, and as many for single resources
STEPS_MAX = 10  # from a type to what stands for it
HOOKS = ("pre-create", "pre-update", "pre-delete", "post-create", "post-update", "post-delete")
SAID = {"hooks": HOOKS, "restricted_actions": ("update", "replace")}  # of a resource
STRATEGIES = "parameter_merge_strategies"
OVERWRITE, MERGE, DEEP = "overwrite", "merge", "deep_merge"
TEMPLATES = (".yaml", ".yml", ".template", ".json")
OLDER = {"OS::Quantum*": "OS::Neutron*"}  # Heat's own registry, below every other one


class Environment(msgspec.Struct, frozen=True):
    """All that came with a template but its files."""

    parameters: dict[str, Any] = {}
    parameter_defaults: dict[str, Any] = {}
    resource_registry: dict[str, Any] = {}
    encrypted_param_names: list[str] = []

    def type_of(self, name: str, kind: str) -> str:
        """The type, or the name of the template, that stands for a type in a resource. Raises TemplateFault for a circle."""
        own = section(self.resource_registry.get("resources"), "resource_registry.resources")
        registries = [one for pattern, one in own.items() if fnmatch.fnmatchcase(name, pattern)]
        registries += [self.resource_registry, OLDER]
        seen = [kind]
        while (found := _mapped(registries, seen[-1])) is not None:
            if found in seen:
                raise TemplateFault(f'"{kind}" stands for itself', "resource_registry")
            if len(seen) > STEPS_MAX:
                raise TemplateFault(f'"{kind}" stands for too much', "resource_registry")
            seen.append(found)
        return seen[-1]

    def said_of(self, name: str, key: str) -> set[str]:
        """A resource's `hooks`, at which its stack waits until somebody says that it may go on, or its `restricted_actions`."""
        own = section(self.resource_registry.get("resources"), "resource_registry.resources")
        return {
            hook
            for pattern, one in own.items()
            if fnmatch.fnmatchcase(name, pattern) and isinstance(one, dict)
            for hook in _listed(one, key)
        }

    def within(self, name: str, target: str) -> dict[str, Any]:
        """The registry of the stack that a resource is: what is said below its name is said of its resources.

        In a template that stands for a type, that is the type itself again.
        """
        own = section(self.resource_registry.get("resources"), "resource_registry.resources")
        inner: dict[str, Any] = {}
        for pattern, one in own.items():
            if fnmatch.fnmatchcase(name, pattern) and isinstance(one, dict):
                inner |= {key: value for key, value in one.items() if isinstance(value, dict)}
        kept = self.resource_registry
        if is_template(target):
            kept = {key: one for key, one in kept.items() if one != target}
        return {**kept, "resources": inner}


def _listed(one: Mapping[str, Any], key: str) -> list[str]:
    found = one.get(key) or []
    return [found] if isinstance(found, str) else list(found)


def _check_resources(own: Mapping[str, Any]) -> None:
    """Raise TemplateFault for what is said of resources, and of those within them, and is nothing."""
    for name, one in own.items():
        if not isinstance(one, dict):
            continue
        for key, known in SAID.items():
            for word in _listed(one, key):
                if word not in known:
                    text = f'"{word}" is none of the {key}: {", ".join(known)}'
                    raise TemplateFault(text, f"environment.{name}", kind="InvalidEnvironment")
        _check_resources(one)


def _mapped(registries: Sequence[Mapping[str, Any]], kind: str) -> str | None:
    for registry in registries:
        for pattern, target in registry.items():
            if not isinstance(target, str):
                continue
            if pattern == kind:
                return target
            if pattern.endswith("*") and kind.startswith(pattern[:-1]):
                rest = kind[len(pattern) - 1 :]
                found = target[:-1] + rest if target.endswith("*") else target
                if found != kind:
                    return found
    return None


def is_template(kind: str) -> bool:
    """Whether a type is the name of a template's file."""
    return kind.endswith(TEMPLATES)


class _Merger:
    """Values of parameters in several files, each by its strategy. `type_of` tells the type of a parameter, if any template has it."""

    def __init__(self, type_of: Callable[[str], str | None]) -> None:
        self._type_of = type_of
        self._chosen: dict[str, str] = {}

    def merge(
        self, held: dict[str, Any], new: Mapping[str, Any], strategies: Mapping[str, Any]
    ) -> None:
        """Take in the values of one file. Raises TemplateFault."""
        for name, value in new.items():
            how = strategies.get(name, self._chosen.get(name, strategies.get("default", OVERWRITE)))
            if self._chosen.setdefault(name, how) != how:
                text = f"Conflicting merge strategy '{how}' for parameter '{name}'."
                raise TemplateFault(text, kind="ConflictingMergeStrategyForParam")
            if how == OVERWRITE or held.get(name) is None:
                held[name] = value
            elif value is not None:
                held[name] = self._both(name, held[name], value, is_deep=how == DEEP)

    def is_merged(self, name: str) -> bool:
        """Whether a value is made of several."""
        return self._chosen.get(name, OVERWRITE) != OVERWRITE

    def _both(self, name: str, old: Any, new: Any, *, is_deep: bool) -> Any:
        kind = self._type_of(name)
        if kind is None:
            return new
        if kind == "boolean":
            text = f"Invalid merge strategy 'merge' for parameter '{name}'."
            raise TemplateFault(text, kind="InvalidMergeStrategyForParam")
        old, new = (converted({"type": kind}, one, f"environment.{name}") for one in (old, new))
        if kind == "number":
            return converted({"type": kind}, str(old + new), f"environment.{name}")  # not endless
        if isinstance(old, dict) and isinstance(new, dict) and not is_deep:
            return old | {key: one for key, one in new.items() if one is not None}
        return _joined(old, new)


def _joined(old: Any, new: Any) -> Any:
    """Texts and lists one after the other, and so within objects; of anything else the later one."""
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {
            key: _joined(old.get(key), one) for key, one in new.items() if one is not None
        }
    return old + new if type(new) in {str, list} and type(old) is type(new) else new


def _strategies(environment: Mapping[str, Any]) -> dict[str, Any]:
    found = section(environment.get(STRATEGIES), f"environment.{STRATEGIES}")
    for name, how in found.items():
        if how not in (OVERWRITE, MERGE, DEEP):
            text = f"it is none of {OVERWRITE}, {MERGE}, {DEEP}"
            raise TemplateFault(text, f"environment.{STRATEGIES}.{name}", "InvalidEnvironment")
    return found


def merged(
    given: Any, names: Sequence[str], files: Mapping[str, str], type_of: Callable[[str], str | None]
) -> Environment:
    """One environment of those in files, in their order, and the one in the request. Raises TemplateFault.

    That one counts most, but for values that strategies have merged: clients send it beside the files, as they would have merged these.
    """
    every = []
    for name in reversed(
        dict.fromkeys(reversed(names))
    ):  # what comes again counts where it is last
        if name not in files:
            raise TemplateFault(f'the environment "{name}" is not among the files')
        every.append(loaded(files[name], f'environment "{name}"', may_be_empty=True))
    is_text = isinstance(given, str)
    every.append(loaded(given, "environment", may_be_empty=True) if is_text else given or {})
    found: dict[str, Any] = {}
    merger = _Merger(type_of)
    for number, one in enumerate(every, 1):
        strategies = _strategies(section(one, "environment"))
        for name, value in one.items():
            if name not in SECTIONS:
                text = f'environment has wrong section "{name}"{nearest(name, SECTIONS)}'
                raise TemplateFault(text, kind="InvalidEnvironment")
            if not value or name == STRATEGIES:
                continue
            if name == "event_sinks":
                raise TemplateFault(f"{name} are not built", "environment")
            if name == "encrypted_param_names":
                found[name] = [*found.get(name, []), *value]
            elif name in {"parameters", "parameter_defaults"}:
                held, new = found.setdefault(name, {}), section(value, f"environment.{name}")
                if number < len(every):
                    merger.merge(held, new, strategies)
                else:
                    held |= {
                        key: own
                        for key, own in new.items()
                        if key not in held or not merger.is_merged(key)
                    }
            else:
                found[name] = found.get(name, {}) | section(value, f"environment.{name}")
    registry = found.get("resource_registry", {})
    own = section(registry.get("resources"), "resource_registry.resources")
    if max(len(registry), len(own)) > REGISTRY_MAX:
        raise TemplateFault(f"it has more than {REGISTRY_MAX} entries", "resource_registry")
    _check_resources(own)
    return Environment(**found)
