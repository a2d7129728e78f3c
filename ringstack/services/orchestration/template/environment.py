"""Heat environments: parameter values and resource type mappings. Pure.

`resource_registry` maps type names, which may end in `*`, to other types or to templates. Entries
under `resources` apply to individual resources.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.hot import did_you_mean, load_document, section
from ringstack.services.orchestration.template.parameters import convert_value

SECTIONS = frozenset(
    {"parameters", "parameter_defaults", "resource_registry", "event_sinks"}
    | {"encrypted_param_names", "parameter_merge_strategies"}
)
REGISTRY_MAX = 1000  # Maximum entries, with the same limit again for per-resource entries.
PATTERN_CHARS_MAX = 255
WILDCARD_CHARS_MAX = 10_000  # Matching them against one name takes up to 10 ms.
MAPPING_CHAIN_MAX = 10  # Maximum length of a chain of type mappings.
EVENT_SINKS_MAX = 10
QUEUE_NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")  # Zaqar's rule.
MESSAGE_TTL_S = range(60, 14 * 86_400 + 1)
HOOKS = ("pre-create", "pre-update", "pre-delete", "post-create", "post-update", "post-delete")
# Per-resource settings and their allowed values.
RESOURCE_SETTINGS = {"hooks": HOOKS, "restricted_actions": ("update", "replace")}
STRATEGIES = "parameter_merge_strategies"
OVERWRITE, MERGE, DEEP_MERGE = "overwrite", "merge", "deep_merge"
TEMPLATE_SUFFIXES = (".yaml", ".yml", ".template", ".json")
# Heat's built-in registry, which has the lowest priority.
BUILTIN_REGISTRY = {"OS::Quantum*": "OS::Neutron*"}


class Environment(msgspec.Struct, frozen=True):
    """The merged environment of a stack, without its files."""

    parameters: dict[str, Any] = {}
    parameter_defaults: dict[str, Any] = {}
    resource_registry: dict[str, Any] = {}
    encrypted_param_names: list[str] = []
    event_sinks: list[dict[str, Any]] = []  # Nested stacks do not inherit them.

    def _by_resource(self) -> dict[str, Any]:
        return section(self.resource_registry.get("resources"), "resource_registry.resources")

    def type_of(self, name: str, type_name: str) -> str:
        """Return the type or template name that `type_name` maps to for resource `name`.

        Raises:
            TemplateFault: The mapping is circular, or its chain or the name is too long.
        """
        by_resource = self._by_resource()
        if by_resource and len(name) > PATTERN_CHARS_MAX:  # Matching takes quadratic time.
            raise TemplateFault(f"a resource name has more than {PATTERN_CHARS_MAX} characters")
        registries = [
            section(entry, f"resource_registry.resources.{pattern}")
            for pattern, entry in by_resource.items()
            if fnmatch.fnmatchcase(name, pattern)
        ]
        registries += [self.resource_registry, BUILTIN_REGISTRY]
        chain = [type_name]
        while (target := _map_type(registries, chain[-1])) is not None:
            if target in chain:
                raise TemplateFault(f'"{type_name}" maps to itself', "resource_registry")
            if len(chain) > MAPPING_CHAIN_MAX:
                raise TemplateFault(
                    f'"{type_name}" has too much indirection in the resource registry',
                    "resource_registry",
                )
            chain.append(target)
        return chain[-1]

    def resource_setting(self, name: str, key: str) -> set[str]:
        """Return a resource's `hooks` or `restricted_actions`.

        A stack pauses at a hook until a user clears it.
        """
        by_resource = self._by_resource()
        return {
            hook
            for pattern, entry in by_resource.items()
            if fnmatch.fnmatchcase(name, pattern) and isinstance(entry, dict)
            for hook in _setting_values(entry, key)
        }

    def for_nested_stack(self, name: str, target: str) -> dict[str, Any]:
        """Return the `resource_registry` for the nested stack of resource `name`.

        The entries nested under `resources.<name>` become the nested stack's `resources` entries.
        If `target` is a template file, mappings to that file are removed. The template can then use
        the original type without including itself.
        """
        by_resource = self._by_resource()
        nested_entries: dict[str, Any] = {}
        for pattern, entry in by_resource.items():
            if fnmatch.fnmatchcase(name, pattern) and isinstance(entry, dict):
                nested_entries |= {
                    key: value for key, value in entry.items() if isinstance(value, dict)
                }
        registry = self.resource_registry
        if is_template(target):
            registry = {key: mapped for key, mapped in registry.items() if mapped != target}
        return {**registry, "resources": nested_entries}


def _setting_values(entry: Mapping[str, Any], key: str) -> list[str]:
    value = entry.get(key) or []
    if not isinstance(value, str | list | dict):
        raise TemplateFault("expected a name or a list of names", key, "InvalidEnvironment")
    return [value] if isinstance(value, str) else list(value)


def _check_resources(by_resource: Mapping[str, Any]) -> None:
    """Raise TemplateFault for a long pattern, or an unknown hook or action, at any depth."""
    if sum(len(name) for name in map(str, by_resource) if "*" in name) > WILDCARD_CHARS_MAX:
        text = f"the patterns with `*` have more than {WILDCARD_CHARS_MAX} characters in total"
        raise TemplateFault(text, "resource_registry.resources", kind="InvalidEnvironment")
    for name, entry in by_resource.items():
        if len(str(name)) > PATTERN_CHARS_MAX:  # Each pattern is compiled and cached.
            text = f"a resource name or pattern has more than {PATTERN_CHARS_MAX} characters"
            raise TemplateFault(text, "resource_registry.resources", kind="InvalidEnvironment")
        if not isinstance(entry, dict):
            continue
        for key, allowed in RESOURCE_SETTINGS.items():
            for word in _setting_values(entry, key):
                if word not in allowed:
                    text = f'"{word}" is not one of the allowed {key}: {", ".join(allowed)}'
                    raise TemplateFault(text, f"environment.{name}", kind="InvalidEnvironment")
        _check_resources(entry)


def _map_type(registries: Sequence[Mapping[str, Any]], type_name: str) -> str | None:
    for registry in registries:
        for pattern, target in registry.items():
            if not isinstance(target, str):
                continue
            if pattern == type_name:
                return target
            if pattern.endswith("*") and type_name.startswith(pattern[:-1]):
                rest = type_name[len(pattern) - 1 :]
                mapped = target[:-1] + rest if target.endswith("*") else target
                if mapped != type_name:
                    return mapped
    return None


def is_template(type_name: str) -> bool:
    """Return True if a resource type is the name of a template file."""
    return type_name.endswith(TEMPLATE_SUFFIXES)


class _Merger:
    """Merger of parameter values from several files, using their merge strategies.

    `type_of` returns a parameter's type, or None if no template declares it.
    """

    def __init__(self, type_of: Callable[[str], str | None]) -> None:
        self._type_of = type_of
        self._strategy_by_name: dict[str, str] = {}

    def merge(
        self, values: dict[str, Any], new: Mapping[str, Any], strategies: Mapping[str, Any]
    ) -> None:
        """Merge the values of one file into `values`.

        Raises:
            TemplateFault: A merge strategy is invalid or conflicts with an earlier one.
        """
        for name, value in new.items():
            strategy = strategies.get(
                name, self._strategy_by_name.get(name, strategies.get("default", OVERWRITE))
            )
            if self._strategy_by_name.setdefault(name, strategy) != strategy:
                text = f"Conflicting merge strategy '{strategy}' for parameter '{name}'."
                raise TemplateFault(text, kind="ConflictingMergeStrategyForParam")
            if strategy == OVERWRITE or values.get(name) is None:
                values[name] = value
            elif value is not None:
                values[name] = self._combine(
                    name, values[name], value, is_deep=strategy == DEEP_MERGE
                )

    def is_merged(self, name: str) -> bool:
        """Return True if the parameter's strategy combines values."""
        return self._strategy_by_name.get(name, OVERWRITE) != OVERWRITE

    def _combine(self, name: str, old: Any, new: Any, *, is_deep: bool) -> Any:
        kind = self._type_of(name)
        if kind is None:
            return new
        if kind == "boolean":
            text = f"Invalid merge strategy 'merge' for parameter '{name}'."
            raise TemplateFault(text, kind="InvalidMergeStrategyForParam")
        schema = {"type": kind, "hidden": True}  # Any template may declare the parameter as hidden.
        old, new = (convert_value(schema, value, f"environment.{name}") for value in (old, new))
        if kind == "number":
            # Converting again rejects an infinite sum.
            return convert_value(schema, str(old + new), f"environment.{name}")
        if isinstance(old, dict) and isinstance(new, dict) and not is_deep:
            return old | {key: value for key, value in new.items() if value is not None}
        return _deep_merge(old, new)


def _deep_merge(old: Any, new: Any) -> Any:
    """Concatenate strings and lists, recursing into maps. Otherwise return `new`."""
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {
            key: _deep_merge(old.get(key), value) for key, value in new.items() if value is not None
        }
    return old + new if type(new) in {str, list} and type(old) is type(new) else new


def _strategies(environment: Mapping[str, Any]) -> dict[str, Any]:
    strategies = section(environment.get(STRATEGIES), f"environment.{STRATEGIES}")
    for name, strategy in strategies.items():
        if strategy not in (OVERWRITE, MERGE, DEEP_MERGE):
            text = f"expected one of {OVERWRITE}, {MERGE}, {DEEP_MERGE}"
            raise TemplateFault(text, f"environment.{STRATEGIES}.{name}", "InvalidEnvironment")
    return strategies


def _with_event_sinks(sinks: list[dict[str, Any]], added: Any) -> list[dict[str, Any]]:
    """Return `sinks` extended by the new sinks of one environment. Raises TemplateFault."""
    location, sinks = "environment.event_sinks", list(sinks)
    if not isinstance(added, list):
        raise TemplateFault("expected a list", location, "InvalidEnvironment")
    for entry in added:
        sink = section(entry, location)
        if sink.get("type") != "zaqar-queue" or not sink.keys() <= {"type", "target", "ttl"}:
            text = "expected the type zaqar-queue, a target and an optional ttl"
        elif not isinstance(sink.get("target"), str) or not QUEUE_NAME.fullmatch(sink["target"]):
            text = "the target must be the name of a queue"
        elif not isinstance(ttl_s := sink.get("ttl", 60), int) or ttl_s not in MESSAGE_TTL_S:
            text = f"the ttl must be {MESSAGE_TTL_S[0]} to {MESSAGE_TTL_S[-1]} seconds"
        elif sink in sinks:  # Clients repeat the environment files in the inline environment.
            continue
        elif len(sinks) == EVENT_SINKS_MAX:
            text = f"more than {EVENT_SINKS_MAX} entries are not allowed"
        else:
            sinks.append(sink)
            continue
        raise TemplateFault(text, location, "InvalidEnvironment")
    return sinks


def merge_environments(
    inline: Any,
    names: Sequence[str],
    files: Mapping[str, str],
    type_of: Callable[[str], str | None],
) -> Environment:
    """Merge the environment files in order, then the request's inline environment.

    Inline values override those from the files, except for parameters that a merge strategy
    combines. Clients build the inline environment by merging the same files themselves, so
    combining it too would add those values twice.

    Raises:
        TemplateFault: An environment is missing or invalid.
    """
    environments = []
    # A repeated file applies at its last position.
    for name in reversed(dict.fromkeys(reversed(names))):
        if name not in files:
            raise TemplateFault(f'the environment "{name}" is not among the files')
        environments.append(load_document(files[name], f'environment "{name}"', may_be_empty=True))
    is_text = isinstance(inline, str)
    environments.append(
        load_document(inline, "environment", may_be_empty=True) if is_text else inline or {}
    )
    sections: dict[str, Any] = {}
    merger = _Merger(type_of)
    for number, environment in enumerate(environments, 1):
        strategies = _strategies(section(environment, "environment"))
        for name, value in environment.items():
            if name not in SECTIONS:
                text = f'environment has wrong section "{name}"{did_you_mean(name, SECTIONS)}'
                raise TemplateFault(text, kind="InvalidEnvironment")
            if not value or name == STRATEGIES:
                continue
            if name == "event_sinks":
                sections[name] = _with_event_sinks(sections.get(name, []), value)
            elif name == "encrypted_param_names":
                if not isinstance(value, str | list | dict) or not all(
                    isinstance(item, str) for item in value
                ):
                    raise TemplateFault("expected a list of names", f"environment.{name}")
                sections[name] = [*sections.get(name, []), *value]
            elif name in {"parameters", "parameter_defaults"}:
                values, new = sections.setdefault(name, {}), section(value, f"environment.{name}")
                if number < len(environments):
                    merger.merge(values, new, strategies)
                else:
                    values |= {
                        key: inline_value
                        for key, inline_value in new.items()
                        if key not in values or not merger.is_merged(key)
                    }
            else:
                sections[name] = sections.get(name, {}) | section(value, f"environment.{name}")
    registry = sections.get("resource_registry", {})
    by_resource = section(registry.get("resources"), "resource_registry.resources")
    if max(len(registry), len(by_resource)) > REGISTRY_MAX:
        raise TemplateFault(
            f"more than {REGISTRY_MAX} entries are not allowed", "resource_registry"
        )
    _check_resources(by_resource)
    return Environment(**sections)
