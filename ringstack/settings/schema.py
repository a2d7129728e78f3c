"""The list of all settings, derived from the Structs in `core.settings`.

A setting's key is its dotted TOML name, such as `api_port` or `network.nat`. Values are handled as
TOML would return them: strings, numbers, booleans, lists and dicts.
"""

from __future__ import annotations

import contextlib
import difflib
import tomllib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import msgspec
import msgspec.inspect

from core.installation import Config
from core.settings.node import NodeSettings
from core.settings.shared import AUDIT_KEYS, DAEMONS_BY_FIELD

VARIABLE_PREFIX = "RINGSTACK_"
SHORTENED_SIMILARITY = 0.7  # Of one word of a name to the whole name, within the same table.
Values = dict[str, Any]  # Values by key. In a set of changes, None removes a key.


class Setting(NamedTuple):
    """One key of the settings file.

    Attributes:
        default: None if the setting has no default value.
        is_required: The optional table that contains the setting is invalid without it.
        is_kept: While the setting is absent, an existing node keeps its current value.
        option: The option of `ringstack up`, or "".
    """

    key: str
    annotation: Any
    default: Any
    description: str
    is_required: bool
    is_secret: bool
    is_kept: bool
    option: str

    @property
    def table(self) -> str:
        """The dotted name of the setting's table, or "" at the top level."""
        return self.key.rpartition(".")[0]

    @property
    def name(self) -> str:
        """The key within its table."""
        return self.key.rpartition(".")[2]

    @property
    def field(self) -> str:
        """The name under which `DAEMONS_BY_FIELD` lists the setting, if it is shared."""
        if self.table == "log" and self.name in AUDIT_KEYS:
            return "audit"
        first = self.key.partition(".")[0]
        return TABLES[first].attribute if self.table else first

    @property
    def is_shared(self) -> bool:
        """True if the setting belongs to the cloud, and not to one node."""
        return self.field in DAEMONS_BY_FIELD

    @property
    def variable(self) -> str:
        """The name of the environment variable."""
        return VARIABLE_PREFIX + self.key.replace(".", "_").upper()

    def check(self, value: object) -> None:
        """Raise ValueError if a value has the wrong type or is out of range."""
        msgspec.convert(value, self.annotation)

    def parse(self, text: str) -> Any:
        """Return the value that a command-line argument or an environment variable denotes.

        A string has no quotes. A list is separated by commas, or is a TOML array.

        Raises:
            ValueError: The text is not a valid value.
        """
        if text.lstrip().startswith(("[", "{")) and not isinstance(self.default, str):
            with contextlib.suppress(msgspec.ValidationError):
                return msgspec.convert(text, self.annotation)
            return plain(msgspec.convert(tomllib.loads(f"v = {text}")["v"], self.annotation))
        try:
            return plain(msgspec.convert(text, self.annotation, strict=False))
        except msgspec.ValidationError as error:
            if "array" not in str(error):
                raise
        items = [item.strip() for item in text.split(",") if item.strip()]
        return plain(msgspec.convert(items, self.annotation, strict=False))


class Table(NamedTuple):
    """A table of the settings file, with the attribute that holds it in its parent Struct."""

    name: str
    struct: type[msgspec.Struct]
    attribute: str

    @property
    def description(self) -> str:
        """The first line of the Struct's docstring."""
        return (self.struct.__doc__ or "").partition("\n")[0].removesuffix(" Pure.")


def plain(value: object) -> Any:
    """Return a value with lists and dicts in place of tuples and Structs."""
    if isinstance(value, msgspec.Struct):  # The encoder may omit the defaults.
        return {key: plain(field) for key, field in msgspec.structs.asdict(value).items()}
    return msgspec.json.decode(msgspec.json.encode(value))


def _alternatives(kind: msgspec.inspect.Type) -> Iterator[msgspec.inspect.Type]:
    """Yield a type, its metadata and the members of its union."""
    yield kind
    if isinstance(kind, msgspec.inspect.Metadata):
        yield from _alternatives(kind.type)
    elif isinstance(kind, msgspec.inspect.UnionType):
        for member in kind.types:
            yield from _alternatives(member)


def _walk(struct: type[msgspec.Struct], prefix: str) -> Iterator[Setting | Table]:
    for field in msgspec.structs.fields(struct):
        kinds = list(_alternatives(msgspec.inspect.type_info(field.type)))
        nested = [kind.cls for kind in kinds if isinstance(kind, msgspec.inspect.StructType)]
        if nested:
            name = prefix + field.name.removesuffix("" if prefix else "_settings")
            yield Table(name, nested[0], field.name)
            yield from _walk(nested[0], f"{name}.")
        elif struct is not Config:
            marks: dict[str, Any] = {}
            for kind in kinds:
                if isinstance(kind, msgspec.inspect.Metadata):
                    marks |= (kind.extra_json_schema or {}) | (kind.extra or {})
            has_factory = field.default_factory is not msgspec.NODEFAULT
            default = field.default_factory() if has_factory else field.default
            yield Setting(
                key=prefix + field.name,
                annotation=field.type,
                default=None if field.required else plain(default),
                description=marks.get("description", ""),
                is_required=field.required,
                is_secret=marks.get("secret", False),
                is_kept=marks.get("kept", False),
                option=marks.get("option", ""),
            )


_ENTRIES = [Table("", NodeSettings, ""), *_walk(NodeSettings, ""), *_walk(Config, "")]
SETTINGS = {entry.key: entry for entry in _ENTRIES if isinstance(entry, Setting)}
TABLES = {entry.name: entry for entry in _ENTRIES if isinstance(entry, Table)}
CONFIG_TABLES = [table for name, table in TABLES.items() if name and "." not in name]


def settings_by_table() -> Iterator[tuple[Table, list[Setting]]]:
    """Yield each table that has settings of its own, starting with the top level."""
    for table in TABLES.values():
        if settings := [setting for setting in SETTINGS.values() if setting.table == table.name]:
            yield table, settings


def flatten(document: Mapping[str, Any], prefix: str = "") -> Values:
    """Return the values of nested tables by dotted key, including unknown keys but not None."""
    values: Values = {}
    for name, value in document.items():
        key = prefix + (name if name and "." not in name else f'"{name}"')
        if key in TABLES and isinstance(value, dict):
            values |= flatten(value, f"{key}.")
        elif value is not None:
            values[key] = value
    return values


def nest(values: Values) -> dict[str, Any]:
    """Return the nested tables for values with dotted keys."""
    document: dict[str, Any] = {}
    for key, value in values.items():
        *tables, name = key.split(".")
        parent = document
        for table in tables:
            parent = parent.setdefault(table, {})
        parent[name] = value
    return document


def describe_unknown(key: str, *, is_table: bool = False) -> str:
    """Return the error message for a key that is not a setting, with the nearest valid name."""
    if key in TABLES:
        example = next(known for known in SETTINGS if known.startswith(f"{key}."))
        return f"{key} is a table of settings such as {example}, and has no value of its own"
    table, _, name = key.rpartition(".")
    spellings = {known: known for known in (*SETTINGS, *(TABLES if is_table else ())) if known}
    for setting in SETTINGS.values():
        for spelling in filter(None, (setting.name, setting.option[2:].replace("-", "_"))):
            spellings.setdefault(spelling, setting.key)

    def similarity(spelling: str) -> tuple[float, bool]:
        is_sibling = spellings[spelling].rpartition(".")[0] == table
        text = spelling.removeprefix(f"{table}.") if is_sibling else spelling
        ratio = difflib.SequenceMatcher(None, name.lower(), text).ratio()
        is_shortened = is_sibling and name.lower() in text.split("_")
        return max(ratio, SHORTENED_SIMILARITY * is_shortened), is_sibling

    nearest = spellings[max(spellings, key=similarity)]
    place = ", which belongs above the first table" if table and "." not in nearest else ""
    kind = "table" if is_table else "setting"
    return f"unknown {kind} {key[:80]}; the nearest valid name is {nearest}{place}"


def describe_invalid(key: str, error: ValueError) -> str:
    """Return the error message for an invalid value, in TOML's terms and without the value."""
    reason = str(error).replace("`$", f"`{key}").replace("`object`", "`table`")
    return f"invalid value for {key}: {reason}"
