"""The desired settings of a node: options override the environment, which overrides the file."""

from __future__ import annotations

import difflib
import os
from collections.abc import Collection, Mapping
from typing import Any, TypeVar

import msgspec

from core.errors import Refused
from core.installation import Installation
from core.settings.node import NodeSettings
from ringstack.settings import initial, schema
from ringstack.settings.conversion import applied_values, read_settings
from ringstack.settings.schema import SETTINGS, VARIABLE_PREFIX, Values
from ringstack.settings.shared import normalized, shared_settings

OPTION, ENVIRONMENT, FILE, DEFAULT = "option", "environment", "file", "default"
RETAINED = "kept"  # The value of the last start, for a setting that has no other source.
CLOUD = "cloud"  # The value of a shared setting, unless it has been edited.
MISSPELLING_SIMILARITY = 0.85
Struct = TypeVar("Struct", bound=msgspec.Struct)


def environment_values(environment: Mapping[str, str]) -> Values:
    """Return the settings in `RINGSTACK_*` variables, or raise Refused for an invalid value."""
    values: Values = {}
    for key, setting in SETTINGS.items():
        if setting.variable in environment:
            try:
                values[key] = setting.parse(environment[setting.variable])
            except ValueError as error:
                text = f"{setting.variable}: {schema.describe_invalid(key, error)}"
                raise Refused("BadSettings", text) from None
    return values


def misspelled_variables(environment: Mapping[str, str]) -> list[str]:
    """Return a warning for each variable whose name is nearly that of a setting.

    An unknown variable is not an error, because other programs also use the prefix. For example,
    Kubernetes defines variables that are named after its services.
    """
    known = (*(setting.variable for setting in SETTINGS.values()), *initial.VARIABLES)
    names = [variable.removeprefix(VARIABLE_PREFIX) for variable in known]
    warnings = []
    for variable in sorted(environment):
        name = variable.removeprefix(VARIABLE_PREFIX)
        if name != variable and name not in names:
            warnings += [
                f"{variable} is not a setting; the nearest valid name is {VARIABLE_PREFIX}{nearest}"
                for nearest in difflib.get_close_matches(name, names, 1, MISSPELLING_SIMILARITY)
            ]
    return warnings


class DesiredSettings:
    """The settings for the next start of a node, and the source of each.

    Nothing is written until the caller saves `file`.

    Attributes:
        applied: The configuration of the last start, or None if the node does not exist yet.
        file: The settings file, including the options that are to be saved in it.
        options: The values from the command line.
        is_joining: The node is new, and will get its ring from a cluster.
        shared: The cloud's shared settings, or None on a single node.
    """

    def __init__(self, installation: Installation) -> None:
        self.installation = installation
        self.shared = shared_settings(installation)
        self.applied = installation.config() if installation.exists else None
        self.file = read_settings(installation, self.applied)
        self.options: Values = {}
        self.is_joining = False
        self.environment = environment_values(os.environ)
        recorded = applied_values(installation, self.applied) if self.applied else {}
        self._retained = {key: value for key, value in recorded.items() if SETTINGS[key].is_kept}

    def add_options(self, options: Values) -> None:
        """Override settings with command-line options, and add the options to the file.

        An option that restates the file or the default leaves the file unchanged.
        """
        self.options |= options
        if self.shared is not None:
            self.shared.assigned |= options.keys()
        for key, value in options.items():
            if value != self.file.values.get(key, SETTINGS[key].default):
                self.file.update({key: None if value == SETTINGS[key].default else value})

    def assign(self, edits: Values) -> None:
        """Set values in the file, and remove the keys whose new value is None."""
        self.file.update(edits)
        if self.shared is not None:
            self.shared.assigned |= edits.keys()

    def is_shared(self, key: str) -> bool:
        """Return True if a change of a setting applies to all nodes."""
        return self.shared is not None and key in self.shared.keys

    def ignored_variables(self) -> list[str]:
        """Return the keys of the shared settings whose variables contradict the cloud's values."""
        cloud = self._layers()[CLOUD]
        return [
            key
            for key in filter(self.is_shared, self.environment)
            if normalized(key, self.environment) != normalized(key, cloud)
        ]

    def change_services(self, disable: Collection[str], enable: Collection[str] = ()) -> None:
        """Apply `--without` and `--with`, which edit the `without` setting instead of replacing it.

        Raises:
            Refused: The options contradict each other, or the file is invalid.
        """
        if both := sorted(set(disable) & set(enable)):
            raise Refused("BadOptions", f"pass either --with {both[0]} or --without {both[0]}")
        if not disable and not enable:
            return
        self.file.check()
        in_effect, in_file = set(self.value("without")), set(self.file.values.get("without", ()))
        self.options["without"] = sorted((in_effect | {*disable}) - {*enable})
        if (edited := (in_file | {*disable}) - {*enable}) != in_file:
            self.file.update({"without": sorted(edited) or None})

    def _layers(self) -> dict[str, Values]:
        return {
            OPTION: self.options,
            ENVIRONMENT: self.environment,
            FILE: self.file.values,
            RETAINED: self._retained,
            CLOUD: self.shared.values if self.shared else {},
        }

    def source(self, key: str) -> str:
        """Return OPTION, ENVIRONMENT, FILE, RETAINED, CLOUD or DEFAULT."""
        sources: tuple[str, ...] = (OPTION, ENVIRONMENT, FILE, RETAINED)
        if self.shared is not None and self.is_shared(key):
            sources = (OPTION, FILE) if self.shared.is_edited(key, self.file) else (CLOUD,)
            if key == "backup.recovery":  # A replaced file must not confirm a restore.
                sources += (CLOUD,)
        layers = self._layers()
        return next((name for name in sources if key in layers[name]), DEFAULT)

    def value(self, key: str) -> Any:
        """Return the value of a setting, or None if it is absent and has no default."""
        source = self.source(key)
        return SETTINGS[key].default if source == DEFAULT else self._layers()[source][key]

    def is_given(self, key: str) -> bool:
        """Return True if an option, a variable or the file has a value for a setting."""
        return self.source(key) in {OPTION, ENVIRONMENT, FILE}

    def keys_from_environment(self) -> tuple[str, ...]:
        """Return the keys whose values must not reach the file."""
        earlier = self.applied.from_environment if self.applied else ()
        return (*self.environment, *(key for key in earlier if self.source(key) == RETAINED))

    def label(self, key: str) -> str:
        """Return a setting as the operator wrote it, for an error message."""
        source = self.source(key)
        if source == OPTION:
            return SETTINGS[key].option or key
        if source == ENVIRONMENT:
            return SETTINGS[key].variable
        return f"{key} ({self.file.place_of(key)})" if source == FILE else key

    def node_settings(self) -> NodeSettings:
        """Return the top-level settings, or raise Refused if the file or a value is invalid."""
        self.file.check()
        return self._convert("", NodeSettings)

    def tables(self) -> dict[str, msgspec.Struct]:
        """Return the tables by their attribute in `Config`, or raise Refused."""
        return {
            table.attribute: self._convert(table.name, table.struct)
            for table in schema.CONFIG_TABLES
        }

    def _convert(self, table: str, struct: type[Struct]) -> Struct:
        prefix = f"{table}." if table else ""
        keys = [
            key
            for key in SETTINGS
            if (key.startswith(prefix) if table else "." not in key) and self.source(key) != DEFAULT
        ]
        document = schema.nest({key.removeprefix(prefix): self.value(key) for key in keys})
        try:
            return msgspec.convert(document, struct)
        except msgspec.ValidationError as error:
            # The rules in `__post_init__` name their setting in the message.
            faulty_keys = [key for key in keys if SETTINGS[key].name in str(error)] or keys
            reason = str(error).replace("`$", f"`{table}").replace("Object missing", "missing")
            labels = ", ".join(map(self.label, faulty_keys))
            raise Refused("BadSettings", f"{labels}: {reason}") from None
