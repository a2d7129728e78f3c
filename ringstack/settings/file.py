"""Reading and editing of `ringstack.toml`.

An edit preserves the operator's comments, and replaces the file atomically. If the file is a
symbolic link, the edit replaces the link's target.
"""

from __future__ import annotations

import fcntl
import os
import re
import textwrap
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from core.errors import Conflict, Refused
from core.real import make_directory, write_durably
from ringstack.settings import schema
from ringstack.settings.schema import SETTINGS, Values

HEADER = """\
# Ringstack settings. Changes take effect at the next `ringstack up`.
#
# Each `#key = value` line shows a default. To change a setting, remove the `#` and edit the value,
# or run `ringstack config set KEY VALUE`. Then run `ringstack config check`.
# The options of `ringstack up` override the RINGSTACK_* environment variables, which override
# this file. `ringstack up` saves its options here.
#
# In a cluster, a change to a setting that is marked "Shared" applies to all nodes.
"""
TABLE_LINE = re.compile(r"\s*\[\[?([\w\s.\"'-]+)\]\]?\s*(#.*)?$")
KEY_LINE = re.compile(r"\s*([\w\s.\"'-]+)=")


def format_value(value: Any) -> str:
    """Return a value in TOML syntax, on one line."""
    import tomlkit

    if isinstance(value, dict):
        pairs = (f"{tomlkit.key(key).as_string()} = {format_value(value[key])}" for key in value)
        return f"{{{', '.join(pairs)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(format_value, value))}]"
    return str(tomlkit.item(value).as_string())


def template() -> str:
    """Return a settings file that describes every setting and sets none."""
    blocks = [HEADER.rstrip()]
    for table, settings in schema.settings_by_table():
        if table.name:
            blocks.append(f"\n[{table.name}]\n{_comment(table.description)}")
        for setting in settings:
            notes = " Required if this table is used." if setting.is_required else ""
            notes += " Shared." * setting.is_shared
            default = format_value("" if setting.default is None else setting.default)
            blocks.append(f"{_comment(setting.description + notes)}\n#{setting.name} = {default}")
    return "\n\n".join(blocks) + "\n"


def _comment(text: str) -> str:
    return textwrap.fill(
        text, 100, initial_indent="# ", subsequent_indent="# ", break_on_hyphens=False
    )


def _keys_by_line(text: str, *, commented: bool = False) -> Iterator[tuple[int, str]]:
    """Yield the line number and dotted name of each table header and assignment.

    With `commented`, the assignments are those of the form `#key = value`.
    """
    prefix = ""
    for number, line in enumerate(text.split("\n"), 1):
        if match := TABLE_LINE.match(line):
            prefix = re.sub(r"[\s\"']", "", match[1]) + "."
            yield number, prefix[:-1]
        elif line.startswith("#") == commented and (match := KEY_LINE.match(line.lstrip("#"))):
            yield number, prefix + re.sub(r"[\s\"']", "", match[1])


def _edit(text: str, key: str, value: Any, *, is_present: bool) -> str:
    """Return the text with one key set, or removed if `value` is None."""
    import tomlkit

    *tables, name = key.split(".")
    comments = [
        number for number, line_key in _keys_by_line(text, commented=True) if line_key == key
    ]
    if comments and value is not None and not is_present:
        # tomlkit would append the key to its table, far from the comment that describes it.
        lines = text.split("\n")
        lines.insert(comments[0], f"{name} = {format_value(value)}")
        return "\n".join(lines)
    document = tomlkit.parse(text)
    parent: Any = document
    for table in tables:
        if table not in parent:
            parent[table] = tomlkit.table()
        parent = parent[table]
    if value is None:
        del parent[name]
    else:
        parent[name] = tomlkit.value(format_value(value))
    return document.as_string()


class SettingsFile:
    """The contents of a settings file, with edits that take effect when `save` is called.

    A missing file has no values, and is created from the template. The constructor raises Refused
    if the file is not valid TOML, or is a broken symbolic link.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.reload()
        self.values: Values = dict(self._stored)

    def reload(self) -> None:
        """Read the file again. `values` is unchanged, so its differences become edits."""
        self._stored_text: str | None = self._read()
        try:
            self._stored: Values = schema.flatten(tomllib.loads(self._stored_text or ""))
        except tomllib.TOMLDecodeError as error:
            raise Refused("BadSettings", f"{self.path} is not valid TOML: {error}") from None

    def _read(self) -> str | None:
        try:
            return self.path.read_bytes().decode()
        except FileNotFoundError:
            if self.path.is_symlink():
                text = f"{self.path} links to {self.path.readlink()}, which does not exist"
                raise Refused("BadSettings", f"{text}: restore that file") from None
            return None
        except UnicodeDecodeError:
            raise Refused("BadSettings", f"{self.path} is not valid UTF-8") from None

    @property
    def exists(self) -> bool:
        """True if the file existed when it was read or saved."""
        return self._stored_text is not None

    def place_of(self, key: str) -> str:
        """Return the path and, if the key is written there, its line, for an error message."""
        if self.values.get(key) == self._stored.get(key):
            for number, line_key in _keys_by_line(self._stored_text or ""):
                if f"{line_key}.".startswith(f"{key}."):
                    return f"{self.path}, line {number}"
        return str(self.path)

    def update(self, changes: Values) -> None:
        """Set values, and remove the keys whose new value is None."""
        merged = self.values | changes
        self.values = {key: value for key, value in merged.items() if value is not None}

    def check(self) -> None:
        """Raise Refused for unknown keys, invalid values and secrets that other users can read."""
        problems = []
        for key, value in self.values.items():
            if key not in SETTINGS:
                problem = schema.describe_unknown(key, is_table=isinstance(value, dict))
                problems.append(f"{self.place_of(key)}: {problem}")
                continue
            try:
                SETTINGS[key].check(value)
            except ValueError as error:
                problems.append(f"{self.place_of(key)}: {schema.describe_invalid(key, error)}")
        if problems:
            raise Refused("BadSettings", "\n".join(problems))
        secrets = [key for key, value in self.values.items() if value and SETTINGS[key].is_secret]
        if secrets and self.is_exposed:
            raise Refused(
                "OpenSecrets",
                f"{self.path.resolve()} is readable by other users, so it cannot hold the secret "
                f"{secrets[0]}: run chmod {600 if self.path.stat().st_uid else 640} on it",
            )

    @property
    def is_exposed(self) -> bool:
        """True if the file exists and other users can read it."""
        if not self.exists:
            return False
        status = self.path.stat()
        # A package's file belongs to root, and the daemons' user reads it through the group.
        return bool(status.st_mode & (0o077 if status.st_uid else 0o007))

    def check_writable(self) -> None:
        """Raise Refused if there are edits that `save` could not write."""
        if self.values == self._stored or not self.exists:
            return
        target = self._target()
        if not os.access(target, os.W_OK) or not os.access(target.parent, os.W_OK):
            raise Refused(
                "ReadOnlySettings",
                f"cannot save {', '.join(self._edited_keys())}, because this user cannot replace "
                f"{target}: edit that file, or run `sudo ringstack config set`",
            )
        self._edited_text()

    def _target(self) -> Path:
        target = self.path.resolve()
        # Otherwise the owner of the data directory could direct a write by root to any file.
        if target.name != self.path.name:
            raise Refused("BadSettings", f"{self.path} must link to a file named {self.path.name}")
        return target

    def _edited_keys(self) -> list[str]:
        keys = self._stored | self.values
        return [key for key in keys if self.values.get(key) != self._stored.get(key)]

    def _edited_text(self) -> str:
        text = template() if self._stored_text is None else self._stored_text
        try:
            for key in self._edited_keys():
                text = _edit(text, key, self.values.get(key), is_present=key in self._stored)
            is_correct = schema.flatten(tomllib.loads(text)) == self.values
        except ValueError:
            is_correct = False
        if not is_correct:
            keys = ", ".join(self._edited_keys())
            raise Refused("BadSettings", f"cannot place {keys} in {self.path}: edit the file")
        return text

    def save(self) -> None:
        """Write the edits, or create the file. An existing file without edits is not touched.

        Raises:
            Refused: The file is not writable.
            Conflict: Another program has changed the file since it was read.
        """
        if self.exists and self.values == self._stored:
            return
        self.check_writable()
        text = self._edited_text()
        make_directory(self.path.parent)
        lock = os.open(self.path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if self._read() != self._stored_text:
                raise Conflict("Edited", f"{self.path} has just been changed: repeat the command")
            target = self._target() if self.exists else self.path
            write_durably(target, text.encode(), like=target.stat() if self.exists else None)
        finally:
            os.close(lock)
        self._stored_text, self._stored = text, dict(self.values)
