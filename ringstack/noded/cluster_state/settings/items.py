"""The names and encodings of the items that all nodes share.

An item is a file, a field of `Config` that `core.settings.shared` lists, or the administrator's
stored password. The name of a file item is its path in the data directory.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.installation import GENERATED_CERTIFICATE, Config
from core.settings.log import LogSettings
from core.settings.shared import AUDIT_KEYS, DAEMONS_BY_FIELD, PROTECTIONS

POLICY_PREFIX, SETTING_PREFIX = "policy/", "settings/"
FEDERATION, CERTIFICATE, PASSWORD = "federation.yaml", "tls/shared.pem", "administrator"
FILE_BYTES_MAX = 256 * 1024
SETTINGS = tuple(SETTING_PREFIX + field for field in DAEMONS_BY_FIELD)
TLS, AUDIT = f"{SETTING_PREFIX}tls", f"{SETTING_PREFIX}audit"
PROTECTED = frozenset(SETTING_PREFIX + field for field in PROTECTIONS)
SHARED_FORMAT = 6  # Introduced `NEWER_ITEMS`, and the sharing without high availability.
NEWER_ITEMS = (TLS, AUDIT)
# Without high availability, each node has its own address, and only the primary node has logins.
DATABASE_ITEMS = (f"{SETTING_PREFIX}public_url", f"{SETTING_PREFIX}public_object_url", PASSWORD)
_POLICY_FILE = re.compile(r"policy/[A-Za-z0-9][A-Za-z0-9_-]{0,63}\.yaml")
_FIELDS = {SETTING_PREFIX + field.name: field for field in msgspec.structs.fields(Config)}

Values = Mapping[str, bytes | None]  # By item name.


def is_file(name: str) -> bool:
    """Return True for the name of a shared file. No other name is ever used as a path."""
    return name in {FEDERATION, CERTIFICATE} or _POLICY_FILE.fullmatch(name) is not None


def is_known(name: str) -> bool:
    """Return True if this release shares an item of that name."""
    return is_file(name) or name in {*SETTINGS, PASSWORD}


def label(name: str) -> str:
    """Return an item's name as the operator knows it."""
    if name == PASSWORD:
        return "the administrator's stored password"
    if name == AUDIT:
        return " and ".join(f"log.{key}" for key in AUDIT_KEYS)
    return name.removeprefix(SETTING_PREFIX).removesuffix("_settings")


def _default(name: str) -> Any:
    field = _FIELDS[name]
    return field.default_factory() if field.default is msgspec.NODEFAULT else field.default


def setting_values(config: Config) -> dict[str, bytes | None]:
    """Return the shared settings of a configuration as JSON.

    A table omits its defaults, so that an older release can read it unless a new key is set.
    """
    audit = {
        key: getattr(config.log, key)
        for key in AUDIT_KEYS
        if getattr(config.log, key) != getattr(LogSettings(), key)
    }
    values: dict[str, bytes | None] = {
        TLS: b"true" if config.certificate else None,
        AUDIT: msgspec.json.encode(audit, order="sorted") if audit else None,
    }
    for name in [name for name in SETTINGS if name not in values]:
        value, default = getattr(config, _FIELDS[name].name), _default(name)
        is_default = value == default
        if isinstance(value, msgspec.Struct):
            table = msgspec.structs.asdict(value)
            value = {key: table[key] for key in table if table[key] != getattr(default, key)}
        values[name] = None if is_default else msgspec.json.encode(value, order="sorted")
    return values


def with_settings(config: Config, values: Values) -> Config:
    """Return a configuration with the settings among `values`, or raise Refused."""
    fields: dict[str, Any] = {}
    for name in values.keys() & SETTINGS:
        try:
            fields |= _decode(config, name, values[name])
        except DECODE_ERRORS as error:
            raise Refused("BadSettings", str(error)) from None
    return msgspec.structs.replace(config, **fields)


def _decode(config: Config, name: str, value: bytes | None) -> dict[str, Any]:
    if name == TLS:
        if bool(value) == bool(config.certificate):
            return {}
        certificate, key = GENERATED_CERTIFICATE if value else ("", "")
        return {"certificate": certificate, "certificate_key": key}
    if name == AUDIT:
        shared = msgspec.json.decode(value or b"{}", type=LogSettings)
        audit = {key: getattr(shared, key) for key in AUDIT_KEYS}
        return {"log": msgspec.structs.replace(config.log, **audit)}
    field = _FIELDS[name]
    decoded = _default(name) if value is None else msgspec.json.decode(value, type=field.type)
    return {field.name: decoded}
