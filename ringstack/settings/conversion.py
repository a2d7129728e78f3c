"""Conversion of a data directory from before `ringstack.toml`.

Such a directory has its settings in `config.json` and in four JSON files of the services. The
conversion writes the settings file, renames the JSON files, and then records its completion in
`config.json`. An interrupted conversion is repeated, and keeps the keys that the file already has.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.installation import Config, Installation
from core.real import make_directory, sync_directory, write_durably
from ringstack.settings import schema
from ringstack.settings.file import SettingsFile
from ringstack.settings.schema import SETTINGS, Values

TABLES_BY_OLD_FILE = {
    "policy/identity-settings.json": "identity",
    "policy/image-settings.json": "image",
    "policy/block-settings.json": "block_storage",
    "network.json": "network",
}
CONVERTED_SUFFIX = ".converted"


def applied_values(installation: Installation, config: Config) -> Values:
    """Return the settings that a configuration records, as values of the settings file."""
    is_self_signed = config.certificate == str(installation.generated_certificate[0])
    document = schema.plain(config)
    tables = {table.name: document[table.attribute] for table in schema.CONFIG_TABLES}
    return (
        {key: document[key] for key in SETTINGS if key in document}
        | {
            "tls": bool(config.certificate),
            "certificate": "" if is_self_signed else stored_path(installation, config.certificate),
            "certificate_key": (
                "" if is_self_signed else stored_path(installation, config.certificate_key)
            ),
            "cluster_listen": config.cluster_listen or "",
            "objectd_count": config.objectd_count or 0,
            "without": sorted(set(config.without)),
        }
        | schema.flatten(tables)
    )


def stored_path(installation: Installation, path: str) -> str:
    """Return a path relative to the data directory if it is inside, so that the cloud can move."""
    return path.removeprefix(f"{installation.data}/")


def _old_files(installation: Installation) -> dict[Path, str]:
    paths = {installation.data / name: table for name, table in TABLES_BY_OLD_FILE.items()}
    return {path: table for path, table in paths.items() if path.exists()}


def _read_old_file(path: Path, table: str) -> msgspec.Struct:
    try:
        return msgspec.json.decode(path.read_bytes(), type=schema.TABLES[table].struct)
    except DECODE_ERRORS as error:
        raise Refused("BadSettings", f"{path}: {error}") from None


def read_settings(installation: Installation, config: Config | None) -> SettingsFile:
    """Return the settings file as it will be after the conversion, without writing anything.

    A deleted settings file is also rebuilt from `config`, which is None for a new node.

    Raises:
        Refused: A file is invalid, or an old file exists although the conversion is complete.
    """
    file, old_files = SettingsFile(installation.settings_file), _old_files(installation)
    is_converted = config is not None and config.has_settings_file
    if is_converted and old_files:
        path, table = next(iter(old_files.items()))
        raise Refused(
            "OldSettingsFile",
            f"{path} is no longer read: move its settings to the [{table}] table of {file.path}, "
            "and delete it",
        )
    if is_converted and file.exists:
        return file
    values: Values = {}
    if config is not None:
        values = applied_values(installation, config)
        values = {key: values[key] for key in values if key not in config.from_environment}
    for path, table in old_files.items():
        values |= schema.flatten({table: schema.plain(_read_old_file(path, table))})
    file.update(
        {
            key: value
            for key, value in values.items()
            if key not in file.values and value != SETTINGS[key].default
        }
    )
    return file


def finish_conversion(installation: Installation, file: SettingsFile) -> list[Path]:
    """Save a file from `read_settings`, complete the conversion, and return the renamed files."""
    config = installation.config()
    if config.has_settings_file:
        file.save()
        return []
    old_files = _old_files(installation)
    for path, name in old_files.items():  # A rollback reads the tables from `config.json`.
        table = schema.TABLES[name]
        if getattr(config, table.attribute) == table.struct():
            config = msgspec.structs.replace(
                config, **{table.attribute: _read_old_file(path, name)}
            )
    if old_files:
        installation.write_config(config)
    file.save()
    for path in old_files:
        path.replace(path.with_name(path.name + CONVERTED_SUFFIX))
        sync_directory(path.parent)
    installation.write_config(msgspec.structs.replace(config, has_settings_file=True))
    return list(old_files)


def undo_conversion(installation: Installation) -> None:
    """Return the applied settings to the files of the previous release. This is idempotent.

    The settings file loses the keys that the previous release stores elsewhere, so that they do
    not override later changes at the next upgrade. Comments and the other tables remain.

    Raises:
        Refused: The settings file is invalid or not writable. Nothing is changed.
    """
    config, file = installation.config(), SettingsFile(installation.settings_file)
    old_tables = TABLES_BY_OLD_FILE.values()
    recorded = applied_values(installation, config)
    file.update(
        dict.fromkeys(
            key
            for key in file.values
            if key.partition(".")[0] in old_tables or ("." not in key and key in recorded)
        )
    )
    file.check_writable()
    # From here on, this release would repeat the conversion instead of applying the shorter file.
    installation.write_config(msgspec.structs.replace(config, has_settings_file=False))
    for name, table in TABLES_BY_OLD_FILE.items():
        path, settings = installation.data / name, getattr(config, schema.TABLES[table].attribute)
        if settings != type(settings)() and not path.exists():
            make_directory(path.parent)
            write_durably(path, msgspec.json.format(msgspec.json.encode(settings)))
    if file.exists:
        file.save()
