"""The engines, with the settings, names and character sets that each accepts. Pure.

No listed setting runs a program, loads a library, names a path or weakens durability. The `check`
functions raise ValueError with a message for the client.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Literal, NamedTuple

from ringstack.services.managed_guests.agent.database_state import (
    ANY_HOST,
    REPLICATION_USER,
    ROOT_USER,
    SettingValue,
)

INT_MAX = 2**31 - 1
KIB, MIB, GIB, TIB = 2**10, 2**20, 2**30, 2**40
PASSWORD_LENGTH_MAX = 255
_NAME = re.compile(r"[\w$@?#-]([\w$@?#. -]*[\w$@?#-])?", re.ASCII)
_HOST = re.compile(r"[0-9A-Fa-f.:%_]{1,60}|[0-9.]{7,15}/[0-9.]{7,15}")


class Parameter(NamedTuple):
    """An allowed setting. Numbers are in the engine's base unit; strings match `pattern`."""

    type: Literal["integer", "float", "boolean", "string"]
    minimum: int | None = None
    maximum: int | None = None
    restart_required: bool = False
    pattern: str = ""


class Datastore(NamedTuple):
    """An engine. `collations` maps each character set to its collations."""

    name: str
    port: int
    url_scheme: str
    name_length_max: int
    reserved_databases: frozenset[str]
    reserved_users: frozenset[str]
    collations: Mapping[str, tuple[str, ...]]
    parameters: Mapping[str, Parameter]


def _integer(minimum: int, maximum: int = INT_MAX, *, restart: bool = False) -> Parameter:
    return Parameter("integer", minimum, maximum, restart)


def _string(pattern: str) -> Parameter:
    return Parameter("string", pattern=pattern)


_BOOLEAN = Parameter("boolean")
_UNICODE = ("general_ci", "bin", "unicode_ci", "unicode_520_ci", "uca1400_ai_ci")
_MARIADB_COLLATIONS = {
    charset: tuple(f"{charset}_{suffix}" for suffix in suffixes)
    for charset, suffixes in {
        **dict.fromkeys(("utf8mb4", "utf8mb3", "utf8", "utf16", "utf32", "ucs2"), _UNICODE),
        **dict.fromkeys(("ascii", "latin2", "cp1250", "cp1251", "greek"), ("general_ci", "bin")),
        **dict.fromkeys(("big5", "gbk", "gb2312"), ("chinese_ci", "bin")),
        "latin1": ("swedish_ci", "general_ci", "general_cs", "german1_ci", "spanish_ci", "bin"),
    }.items()
}
_COLLATION = _string(
    "|".join(
        collation
        for charset in ("utf8mb4", "utf8mb3", "utf8", "latin1", "ascii")
        for collation in _MARIADB_COLLATIONS[charset]
    )
)
_SQL_MODE = (
    "(ANSI|ANSI_QUOTES|ALLOW_INVALID_DATES|ERROR_FOR_DIVISION_BY_ZERO|IGNORE_SPACE|TRADITIONAL"
    "|NO_AUTO_CREATE_USER|NO_AUTO_VALUE_ON_ZERO|NO_BACKSLASH_ESCAPES|NO_ENGINE_SUBSTITUTION"
    "|NO_ZERO_DATE|NO_ZERO_IN_DATE|ONLY_FULL_GROUP_BY|PIPES_AS_CONCAT|STRICT_(ALL|TRANS)_TABLES)"
)

POSTGRESQL = Datastore(
    name="postgresql",
    port=5432,
    url_scheme="postgresql",
    name_length_max=63,
    reserved_databases=frozenset({"postgres", "template0", "template1"}),
    reserved_users=frozenset({ROOT_USER, REPLICATION_USER, "postgres", "public", "none"}),
    collations={
        "UTF8": ("C.UTF-8", "C", "en_US.UTF-8"),
        **dict.fromkeys(("LATIN1", "LATIN2", "LATIN9", "WIN1251", "WIN1252", "SQL_ASCII"), ("C",)),
    },
    parameters={
        "autovacuum": _BOOLEAN,
        "autovacuum_analyze_scale_factor": Parameter("float", 0, 100),
        "autovacuum_max_workers": _integer(1, 64, restart=True),
        "autovacuum_naptime": _integer(1, 86400),
        "autovacuum_vacuum_scale_factor": Parameter("float", 0, 100),
        "checkpoint_completion_target": Parameter("float", 0, 1),
        "checkpoint_timeout": _integer(30, 86400),
        "deadlock_timeout": _integer(1),
        "default_statistics_target": _integer(1, 10000),
        "default_transaction_isolation": _string("read committed|repeatable read|serializable"),
        "effective_cache_size": _integer(1),
        "effective_io_concurrency": _integer(0, 1000),
        "hot_standby_feedback": _BOOLEAN,
        "idle_in_transaction_session_timeout": _integer(0),
        "idle_session_timeout": _integer(0),
        "lock_timeout": _integer(0),
        "maintenance_work_mem": _integer(1024),
        "max_connections": _integer(10, 10000, restart=True),
        "max_locks_per_transaction": _integer(10, 10000, restart=True),
        "max_parallel_workers": _integer(0, 1024),
        "max_parallel_workers_per_gather": _integer(0, 1024),
        "max_prepared_transactions": _integer(0, 10000, restart=True),
        "max_standby_streaming_delay": _integer(-1),
        "max_wal_size": _integer(32),
        "max_worker_processes": _integer(0, 1024, restart=True),
        "min_wal_size": _integer(32),
        "random_page_cost": Parameter("float", 0, 10000),
        "seq_page_cost": Parameter("float", 0, 10000),
        "shared_buffers": _integer(128, INT_MAX // 2, restart=True),
        "statement_timeout": _integer(0),
        "temp_buffers": _integer(100, INT_MAX // 2),
        "temp_file_limit": _integer(-1),
        "track_io_timing": _BOOLEAN,
        "wal_compression": _BOOLEAN,
        "work_mem": _integer(64),
    },
)

MARIADB = Datastore(
    name="mariadb",
    port=3306,
    url_scheme="mysql",
    name_length_max=64,
    reserved_databases=frozenset({"mysql", "information_schema", "performance_schema", "sys"}),
    reserved_users=frozenset({ROOT_USER, REPLICATION_USER, "mysql", "mariadb.sys", "public"}),
    collations=_MARIADB_COLLATIONS,
    parameters={
        "auto_increment_increment": _integer(1, 65535),
        "auto_increment_offset": _integer(1, 65535),
        "autocommit": _BOOLEAN,
        "character_set_server": _string("utf8mb4|utf8mb3|utf8|latin1|ascii"),
        "collation_database": _COLLATION,
        "collation_server": _COLLATION,
        "connect_timeout": _integer(2, 31536000),
        "group_concat_max_len": _integer(4, GIB),
        "innodb_buffer_pool_size": _integer(8 * MIB, TIB, restart=True),
        "innodb_file_per_table": _BOOLEAN,
        "innodb_lock_wait_timeout": _integer(0, 100000000),
        "innodb_log_buffer_size": _integer(2 * MIB, GIB, restart=True),
        "innodb_open_files": _integer(10, restart=True),
        "interactive_timeout": _integer(1, 31536000),
        "join_buffer_size": _integer(128, 4 * GIB),
        "key_buffer_size": _integer(MIB, 4 * GIB),
        "lock_wait_timeout": _integer(0, 31536000),
        "max_allowed_packet": _integer(256 * KIB, GIB),  # The agent's ledger must fit.
        "max_connections": _integer(10, 100000),
        "max_heap_table_size": _integer(16 * KIB, TIB),
        "max_statement_time": Parameter("float", 0, 31536000),
        "net_read_timeout": _integer(1, 31536000),
        "net_write_timeout": _integer(1, 31536000),
        "performance_schema": Parameter("boolean", restart_required=True),
        "require_secure_transport": _BOOLEAN,
        "sort_buffer_size": _integer(32 * KIB, 4 * GIB),
        "sql_mode": _string(f"({_SQL_MODE}(,{_SQL_MODE}){{0,15}})?"),
        "table_open_cache": _integer(10, MIB),
        "thread_cache_size": _integer(0, 16384),
        "tmp_table_size": _integer(KIB, TIB),
        "transaction_isolation": _string("READ-(UN)?COMMITTED|REPEATABLE-READ|SERIALIZABLE"),
        "wait_timeout": _integer(1, 31536000),
    },
)

DATASTORES = {datastore.name: datastore for datastore in (POSTGRESQL, MARIADB)}


def check_setting(datastore: Datastore, name: str, value: object) -> SettingValue:
    """Return the value of an allowed setting. As in Trove, a boolean may be given as 0 or 1."""
    parameter = datastore.parameters.get(name)
    if parameter is None:
        raise ValueError(
            f"The configuration parameter {name} is not supported for this datastore: "
            f"{datastore.name}."
        )
    subject = f"The value for the configuration parameter {name}"
    if parameter.type == "boolean" and isinstance(value, int) and value in (0, 1):
        return bool(value)
    if parameter.type == "string" and isinstance(value, str):
        if not re.fullmatch(parameter.pattern, value):
            raise ValueError(f"{subject} must match {parameter.pattern}.")
        return value
    number_types = {"integer": (int,), "float": (int, float)}.get(parameter.type, ())
    if not isinstance(value, int | float) or type(value) not in number_types:
        raise ValueError(
            f"Invalid value for the configuration parameter {name}: the type must be "
            f"{parameter.type}."
        )
    if parameter.minimum is not None and not value >= parameter.minimum:
        raise ValueError(f"{subject} is less than the minimum allowed: {parameter.minimum}")
    if parameter.maximum is not None and value > parameter.maximum:
        raise ValueError(f"{subject} is greater than the maximum allowed: {parameter.maximum}")
    return value


def _check_name(datastore: Datastore, kind: str, name: str, *, is_reserved: bool) -> None:
    if len(name) > datastore.name_length_max:
        raise ValueError(
            f"{kind} name '{name}' is too long. Max length = {datastore.name_length_max}."
        )
    if not _NAME.fullmatch(name) or name.startswith("#mysql50#"):
        raise ValueError(f"'{name}' is not a valid {kind.lower()} name.")
    if is_reserved:
        raise ValueError(f'{kind} "{name}" is reserved.')


def check_database_name(datastore: Datastore, name: str) -> None:
    """Reject a database name that is malformed or reserved."""
    is_reserved = name.lower() in datastore.reserved_databases
    _check_name(datastore, "Database", name, is_reserved=is_reserved)
    # MariaDB's grants escape each underscore, and the escaped name has the same limit.
    limit = datastore.name_length_max
    if datastore.name == MARIADB.name and len(name) + name.count("_") > limit:
        raise ValueError(
            f"Database name '{name}' is too long. Max length = {limit}, and '_' counts twice."
        )


def check_user(datastore: Datastore, name: str, host: str = ANY_HOST) -> None:
    """Reject a malformed or reserved user name, and a host that is not an IP address pattern."""
    is_postgresql = datastore.name == POSTGRESQL.name
    is_system_role = is_postgresql and name.startswith("pg_")
    is_reserved = is_system_role or name.lower() in datastore.reserved_users
    _check_name(datastore, "User", name, is_reserved=is_reserved)
    if is_postgresql and host != ANY_HOST:
        raise ValueError("PostgreSQL users have no host. Use the instance's allowed_cidrs instead.")
    if not _HOST.fullmatch(host):
        raise ValueError(f"'{host}' is not a valid hostname. Use an IP address or a pattern.")


def check_password(password: str) -> None:
    """Reject a password that is empty or too long, or contains control characters."""
    if not 0 < len(password) <= PASSWORD_LENGTH_MAX or not password.isprintable():
        raise ValueError(f"A password must have 1 to {PASSWORD_LENGTH_MAX} printable characters.")


def check_collation(datastore: Datastore, character_set: str, collate: str) -> tuple[str, str]:
    """Return the canonical character set and collation. Either argument may be "" for a default."""
    if datastore.name == POSTGRESQL.name and collate == "utf8_general_ci":
        collate = ""  # Heat sends this default for every engine.
    for charset, collations in datastore.collations.items():
        if character_set.lower() in ("", charset.lower()) and collate in ("", *collations):
            return charset, collate or collations[0]
    if character_set.lower() not in ("", *map(str.lower, datastore.collations)):
        raise ValueError(f"'{character_set}' not a valid character set.")
    raise ValueError(f"'{collate}' not a valid collation for charset '{character_set}'.")
