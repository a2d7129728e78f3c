"""Validation and storage of domain-specific configuration.

Options are stored and returned as the Identity API documents. They have no effect, because the
users of all domains are in this service's database. Passwords are encrypted and never returned.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

import sqlalchemy as sa

from authd.tables.domain_option import domain_option
from authd.vault import Vault
from core.api.fault import forbidden, not_found
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

TABLE = domain_option
Options = dict[str, JsonObject]

# Sections and their options, with the defaults from the API reference.
DEFAULTS: Mapping[str, Mapping[str, Any]] = {
    "identity": {"driver": "sql", "list_limit": None},
    "ldap": {
        "url": "ldap://localhost",
        "user": None,
        "suffix": "cn=example,cn=com",
        "query_scope": "one",
        "page_size": 0,
        "alias_dereferencing": "default",
        "debug_level": None,
        "chase_referrals": None,
        "user_tree_dn": None,
        "user_filter": None,
        "user_objectclass": "inetOrgPerson",
        "user_id_attribute": "cn",
        "user_name_attribute": "sn",
        "user_mail_attribute": "mail",
        "user_description_attribute": "description",
        "user_pass_attribute": "userPassword",
        "user_enabled_attribute": "enabled",
        "user_enabled_invert": False,
        "user_enabled_mask": 0,
        "user_enabled_default": "True",
        "user_attribute_ignore": ["default_project_id"],
        "user_default_project_id_attribute": None,
        "user_enabled_emulation": False,
        "user_enabled_emulation_dn": None,
        "user_enabled_emulation_use_group_config": False,
        "user_additional_attribute_mapping": [],
        "group_tree_dn": None,
        "group_filter": None,
        "group_objectclass": "groupOfNames",
        "group_id_attribute": "cn",
        "group_name_attribute": "ou",
        "group_members_are_ids": False,
        "group_member_attribute": "member",
        "group_desc_attribute": "description",
        "group_attribute_ignore": [],
        "group_additional_attribute_mapping": [],
        "tls_cacertfile": None,
        "tls_cacertdir": None,
        "use_tls": False,
        "tls_req_cert": "demand",
        "use_pool": True,
        "pool_size": 10,
        "pool_retry_max": 3,
        "pool_retry_delay": 0.1,
        "pool_connection_timeout": -1,
        "pool_connection_lifetime": 600,
        "use_auth_pool": True,
        "auth_pool_size": 100,
        "auth_pool_connection_lifetime": 60,
    },
}
SECRET_OPTIONS = {("ldap", "password")}


def invalid_config(reason: str) -> Exception:
    """Return the 403 error for an invalid configuration."""
    return forbidden(f"Invalid domain specific configuration: {reason}.")


def check_name(section: str, option: str | None = None) -> None:
    """Raise a 403 Fault for an unknown section or option."""
    if section not in DEFAULTS:
        raise invalid_config(f"group {section} is not supported")
    is_supported = (
        option is None or option in DEFAULTS[section] or (section, option) in SECRET_OPTIONS
    )
    if not is_supported:
        raise invalid_config(f"option {option} in group {section} is not supported")


def check(config: Mapping[str, Any]) -> None:
    """Raise a 403 Fault if a configuration is empty or has unknown names."""
    if not config:
        raise invalid_config("No options specified")
    for section, options in config.items():
        check_name(section)
        if not isinstance(options, dict) or not options:
            raise invalid_config(f"the value of group {section} should be a dictionary of options")
        for option in options:
            check_name(section, option)


async def get_options(db: Connection, domain_id: str) -> Options:
    """Return a domain's options, without secrets."""
    statement = sa.select(TABLE).where(TABLE.c.domain_id == domain_id)
    options: Options = {}
    for row in await rows.fetch_all(db, statement.order_by(TABLE.c.section, TABLE.c.option)):
        if (row["section"], row["option"]) not in SECRET_OPTIONS:
            options.setdefault(row["section"], {})[row["option"]] = row["value"]
    return options


def select_options(
    config: Mapping[str, Any], section: str | None, option: str | None
) -> JsonObject:
    """Return the whole configuration, one section or one option.

    Raises:
        Fault: The name is unsupported (403) or not set (404).
    """
    if section is None:
        if not config:
            raise not_found("domain configuration", "any options")
        return dict(config)
    check_name(section, option)
    if section not in config or (option is not None and option not in config[section]):
        raise not_found("domain configuration", f"{section} {option or ''}".strip())
    return {option: config[section][option]} if option else {section: config[section]}


async def store(db: Connection, vault: Vault, domain_id: str, options: Options) -> None:
    """Set the given options of a domain, leaving the others unchanged."""
    for section, values in options.items():
        for option, value in values.items():
            stored = value
            if (section, option) in SECRET_OPTIONS:
                ciphertext = vault.encrypt(f"{domain_id}/{section}/{option}", str(value))
                stored = base64.b64encode(ciphertext).decode()
            await remove(db, domain_id, section, option)
            await rows.insert(
                db,
                TABLE,
                {"domain_id": domain_id, "section": section, "option": option, "value": stored},
            )


async def remove(
    db: Connection, domain_id: str, section: str | None = None, option: str | None = None
) -> None:
    """Delete all options of a domain, one section, or a single option."""
    conditions = [TABLE.c.domain_id == domain_id]
    if section is not None:
        conditions.append(TABLE.c.section == section)
    if option is not None:
        conditions.append(TABLE.c.option == option)
    await rows.delete(db, TABLE, *conditions)
