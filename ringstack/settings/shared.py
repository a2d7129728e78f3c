"""The shared settings in a node's `ringstack.toml`.

The file can lag behind the cloud, because it may be read-only. A value in the file is therefore an
edit only if it differs from the value that the file had when it was last applied or refreshed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any

import msgspec

from core.errors import Conflict, Refused
from core.installation import Config, Installation
from ringstack.noded.cluster_state.settings import items
from ringstack.noded.cluster_state.settings.state import State, active_state, locked, write_state
from ringstack.settings import schema
from ringstack.settings.conversion import applied_values
from ringstack.settings.file import SettingsFile
from ringstack.settings.public_url import normalize_url
from ringstack.settings.schema import SETTINGS, Values

SHARED_KEYS = tuple(key for key, setting in SETTINGS.items() if setting.is_shared)


def normalized(key: str, values: Values) -> Any:
    """Return a setting's value, or its default, in the form in which `config.json` records it."""
    value = values.get(key, SETTINGS[key].default)
    with contextlib.suppress(msgspec.ValidationError, Refused):  # The file's check reports these.
        value = schema.plain(msgspec.convert(value, SETTINGS[key].annotation))
        return normalize_url(value) if key in {"public_url", "public_object_url"} else value
    return value


class SharedSettings:
    """A node's view of the cloud's shared settings.

    Attributes:
        keys: The keys of the settings that this node shares at present.
        config: The applied configuration, with this node's unpublished changes.
        values: The same as values of the settings file.
        assigned: The keys that the current command sets, even if the file already has their values.
    """

    def __init__(self, installation: Installation, state: State) -> None:
        self._installation, self._state = installation, state
        self.keys = tuple(
            key
            for key in SHARED_KEYS
            if items.SETTING_PREFIX + SETTINGS[key].field not in state.unshared
        )
        self.config = items.with_settings(installation.config(), state.proposals)
        self.values = applied_values(installation, self.config)
        self.assigned: set[str] = set()
        initial_config = items.with_settings(self.config, state.initial)
        self._initial = applied_values(installation, initial_config)

    def is_edited(self, key: str, file: SettingsFile) -> bool:
        """Return True if the operator has changed a shared setting in the file."""
        if key in self.assigned:
            return True
        if key in self._state.seen:
            return normalized(key, file.values) not in self._state.seen[key]
        if key == "tls" and file.values.get("certificate"):  # The certificate implies the value.
            return False
        # The applied value came from a variable, so the file's earlier value is unknown.
        if key in self._state.from_environment:
            return False
        return bool(normalized(key, file.values) != normalized(key, self._initial))

    def changed_items(self, config: Config) -> dict[str, bytes | None]:
        """Return the items whose values in `config` are new."""
        old, new = items.setting_values(self.config), items.setting_values(config)
        names = [name for name in new if name not in self._state.unshared]
        return {name: new[name] for name in names if new[name] != old[name]}

    def propose(self, config: Config, file: SettingsFile) -> None:
        """Hand the changes in `config` to the node daemon, after `file` has been saved.

        Raises:
            Conflict: The cloud's value has changed since this object was created.
        """
        changes = self.changed_items(config)
        edited = [key for key in self.keys if self.is_edited(key, file)]
        with locked(self._installation):
            state = active_state(self._installation)
            if state is None or any(state.value(n) != self._state.value(n) for n in changes):
                text = "another command has just changed the same shared setting"
                raise Conflict("Edited", f"{text}: repeat the command")
            state.proposals |= changes
            state.seen |= _seen(edited, file)
            write_state(self._installation, state)


def _seen(keys: Iterable[str], file: SettingsFile) -> dict[str, list[Any]]:
    return {key: [normalized(key, file.values)] for key in keys}


def shared_settings(installation: Installation) -> SharedSettings | None:
    """Return the node's view of the shared settings, or None if its own settings apply."""
    state = active_state(installation)
    return None if state is None else SharedSettings(installation, state)


def refresh_file(installation: Installation) -> None:
    """Write the cloud's values to `ringstack.toml`, except over edits that await `ringstack up`.

    Raises:
        Refused: The file is invalid or read-only.
        Conflict: Another program is changing the file.
    """
    with locked(installation):
        if (state := active_state(installation)) is None:
            return
        shared, file = SharedSettings(installation, state), SettingsFile(installation.settings_file)
        if not file.exists:  # The next command rebuilds the whole file.
            return
        file.check()
        unedited = [key for key in shared.keys if not shared.is_edited(key, file)]
        before = _seen(unedited, file)
        state.seen = {key: state.seen[key] for key in shared.keys if key in state.seen} | before
        write_state(installation, state)
        for key in unedited:
            value, setting = normalized(key, shared.values), SETTINGS[key]
            is_hidden = setting.is_secret and (file.is_exposed or key in state.from_environment)
            if value != normalized(key, file.values):
                file.update({key: None if is_hidden or value == setting.default else value})
        after = _seen(unedited, file)
        if after == before:
            return
        file.check_writable()
        # After a crash, the file has either value, and neither is an edit.
        state.seen |= {key: before[key] + after[key] for key in unedited}
        write_state(installation, state)
        file.save()
        state.seen |= after
        write_state(installation, state)
