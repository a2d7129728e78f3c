"""The PostgreSQL engine.

A fenced primary and a replica both run as a hot standby, in which no user can write. Every name
in a statement is resolved in pg_catalog, so that the superuser never runs a user's code.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import ipaddress
import os
import re
import shutil
import signal
from pathlib import Path

from .data_volume import MOUNT_POINT, EngineError, run, sync_directory, write_file
from .database_engine import (
    APPLY_TIMEOUT_S,
    LIST_ROWS_MAX,
    RUN_DIRECTORY,
    DatabaseEngine,
    digest,
    group_grants,
    memory_mib,
)
from .database_state import REPLICATION_USER, ROOT_USER, Database, ObservedState, Tombstone
from .engine import Machine
from .sql_clients import Client, PostgresClient, quote

CONFIG_FILE = RUN_DIRECTORY / "postgresql.conf"
ACCESS_RULES = f"""\
local all postgres peer map=agent
hostssl replication {REPLICATION_USER} all scram-sha-256
host all postgres,{REPLICATION_USER} all reject
host all all all scram-sha-256
"""
# These override the configuration group and the defaults that a database's owner can set.
SESSION = {
    "user": "postgres",
    "role": "none",
    "search_path": "pg_catalog",
    "client_encoding": "UTF8",
    "standard_conforming_strings": "on",
    "synchronous_commit": "on",
    "default_transaction_read_only": "off",
    "default_transaction_isolation": "read committed",
    "idle_session_timeout": "0",
    "lock_timeout": "10s",
}
# A standby needs at least its primary's values. The keys are the labels of pg_controldata.
STANDBY_LIMITS = {
    "max_connections": ("max_connections", 100),
    "max_worker_processes": ("max_worker_processes", 8),
    "max_prepared_xacts": ("max_prepared_transactions", 0),
    "max_locks_per_xact": ("max_locks_per_transaction", 64),
}
# The server's own `pending_restart` stays set after a pending value is removed again.
RESTART_SETTINGS = ("autovacuum_max_workers", "shared_buffers", *dict(STANDBY_LIMITS.values()))
STATUS_QUERY = f"""
SELECT current_setting('server_version') AS version, pg_is_in_recovery() AS is_standby,
  CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_replay_lsn(), pg_last_wal_receive_lsn())
    ELSE pg_current_wal_flush_lsn() END - '0/0' AS position,
  CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS is_paused,
  (SELECT status FROM pg_stat_wal_receiver) AS receiver,
  (SELECT rolcanlogin FROM pg_authid WHERE rolname = '{ROOT_USER}') AS root_enabled"""
DATABASES_QUERY = """
SELECT datname FROM pg_database WHERE datname NOT IN ('postgres', 'template0', 'template1')"""
GRANTS_QUERY = """
SELECT rolname AS name, '%' AS host, db FROM pg_authid LEFT JOIN (
  SELECT DISTINCT datname AS db, grantee FROM pg_database, aclexplode(datacl)
  WHERE privilege_type = 'CONNECT') AS grants ON grantee = oid"""


def _identifier(name: str) -> str:
    return quote(name, '"')


def _slot_name(instance_id: str) -> str:
    return f"replica_{digest(instance_id)}"


def _password_literal(password: str) -> str:
    """Return a SCRAM verifier (RFC 5802), so that pg_stat_activity never shows the password."""
    if not password.isascii():
        return quote(password)  # The server normalizes it with SASLprep.
    salt = os.urandom(16)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 4096)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    parts = (salt, stored_key, hmac.digest(salted, b"Server Key", "sha256"))
    return "'SCRAM-SHA-256$4096:{}${}:{}'".format(*(base64.b64encode(p).decode() for p in parts))


def _program(name: str) -> str:
    return str(max(Path("/usr/lib/postgresql").iterdir()) / "bin" / name)


def _role_exists(client: Client, name: str) -> bool:
    return bool(client.query(f"SELECT 1 FROM pg_authid WHERE rolname = {quote(name)}"))


def _disconnect(client: Client, user: str, condition: str = "true") -> None:
    client.query(
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity"
        f" WHERE usename = {quote(user)} AND {condition}"
    )


def _drop_slot(client: Client, slot: str, attempts: int = 5) -> None:
    try:
        client.query(
            "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots"
            f" WHERE slot_name = {quote(slot)}; SELECT pg_drop_replication_slot({quote(slot)})"
        )
    except EngineError:
        if attempts == 1:
            raise
        _drop_slot(client, slot, attempts - 1)  # The replica has reconnected in between.


class PostgreSQL(DatabaseEngine):
    """PostgreSQL 16 or later, whose CREATEROLE cannot grant access to programs or files."""

    os_user = process_name = "postgres"
    stop_signal = signal.SIGINT
    directory = MOUNT_POINT / "postgresql"
    _standby_minimums: dict[str, int]
    _restart_values: list[object]
    _values_at_start: list[object]

    def initialize(self, directory: Path) -> None:
        options = ("--data-checksums", "--no-sync", "--encoding=UTF8", "--locale=C.UTF-8")
        run(_program("initdb"), "--auth=reject", *options, directory, user=self.os_user)

    def prepare_start(self, *, is_clone: bool, is_first_start: bool) -> list[str]:
        if is_first_start:
            (self.directory / "postmaster.pid").unlink(missing_ok=True)
        if is_clone:
            for slot in (self.directory / "pg_replslot").iterdir():
                shutil.rmtree(slot)
            sync_directory(self.directory / "pg_replslot")
        if self.desired["role"] != "primary":
            write_file(self.directory / "standby.signal", "", self.os_user)
        self._standby_minimums = {}
        if (self.directory / "standby.signal").exists():
            control = run(_program("pg_controldata"), self.directory)
            self._standby_minimums = {
                label: int(value) for label, value in re.findall(r"(\w+) setting: +(\d+)", control)
            }
        self._write_configuration()
        self._values_at_start = self._restart_values
        return [_program("postgres"), f"--config-file={CONFIG_FILE}"]

    def reconfigure(self, *, has_new_tls: bool) -> None:
        if self._write_configuration() or has_new_tls:
            self.signal_server(signal.SIGHUP)

    def _write_configuration(self) -> bool:
        desired = self.desired
        volume_mib = desired["volume_gb"] * 1024
        settings: dict[str, object] = {
            "shared_buffers": f"{memory_mib() // 4}MB",
            "effective_cache_size": f"{memory_mib() // 2}MB",
            "max_wal_size": min(volume_mib // 8, 4096),
            "min_wal_size": 32,
            **desired["settings"],
            "data_directory": self.directory,
            "hba_file": RUN_DIRECTORY / "pg_hba.conf",
            "ident_file": RUN_DIRECTORY / "pg_ident.conf",
            "unix_socket_directories": RUN_DIRECTORY,
            "listen_addresses": "*",
            "ssl": "on",
            "ssl_key_file": RUN_DIRECTORY / "key.pem",
            "ssl_cert_file": RUN_DIRECTORY / "certificate.pem",
            "max_slot_wal_keep_size": volume_mib // 4,
            "max_wal_senders": 32,
            "max_replication_slots": 32,
            "wal_sender_timeout": "30s",
            "wal_retrieve_retry_interval": "1s",
            "recovery_init_sync_method": "syncfs",
            "createrole_self_grant": "set, inherit",
            "log_min_error_statement": "panic",
            "default_text_search_config": "pg_catalog.english",
            "timezone": "UTC",
            "jit": "off",
        }
        for label, (name, default) in STANDBY_LIMITS.items():
            minimum = self._standby_minimums.get(label, 0)
            settings[name] = max(int(desired["settings"].get(name, default)), minimum)
        self._restart_values = [settings.get(name) for name in RESTART_SETTINGS]
        password = ""
        if desired["role"] == "replica":
            password = f"*:*:*:*:{self.replication_password}\n"
            settings["primary_slot_name"] = _slot_name(desired["instance_id"])
            settings["primary_conninfo"] = (
                f"host={ipaddress.ip_address(desired['source_address'])} user={REPLICATION_USER}"
                f" passfile={RUN_DIRECTORY}/pgpass require_auth=scram-sha-256 connect_timeout=20"
                f" sslmode=verify-full sslrootcert={RUN_DIRECTORY}/ca.pem"
            )
        lines = [f"{name} = '{value}'\n" for name, value in settings.items()]
        if not all(re.fullmatch(r"\w+ = '[^'\\\n]*'\n", line) for line in lines):
            raise EngineError("A setting contains a forbidden character.")
        write_file(RUN_DIRECTORY / "pgpass", password, self.os_user)
        write_file(RUN_DIRECTORY / "pg_hba.conf", ACCESS_RULES, self.os_user)
        write_file(RUN_DIRECTORY / "pg_ident.conf", "agent root postgres\n", self.os_user)
        return write_file(CONFIG_FILE, "".join(lines), self.os_user)

    def connect(self, timeout_s: float = APPLY_TIMEOUT_S, database: str = "postgres") -> Client:
        session = SESSION | {"database": database, "statement_timeout": f"{timeout_s}s"}
        return PostgresClient(RUN_DIRECTORY / ".s.PGSQL.5432", timeout_s + 5, session)

    def assume_role(self, client: Client) -> None:
        slots = set(client.column("SELECT slot_name FROM pg_replication_slots"))
        desired_slots = set(map(_slot_name, self.desired["replica_ids"]))
        for slot in desired_slots - slots:
            client.query(f"SELECT pg_create_physical_replication_slot('{slot}', true)")
        is_standby = client.column("SELECT pg_is_in_recovery()") == ["t"]
        if self.desired["role"] == "primary" and is_standby:
            if client.column("SELECT pg_promote(true, 100)") != ["t"]:
                raise EngineError("The promotion has not finished: the server is replaying WAL.")
            self._standby_minimums = {}
            self.reconfigure(has_new_tls=False)
        for slot in slots - desired_slots:
            _drop_slot(client, slot)

    def read_ledger(self, client: Client) -> str:
        # Unlike a table, a comment does not obstruct a user's pg_dump.
        comment = "SELECT shobj_description(oid, 'pg_authid') FROM pg_authid"
        return "".join(client.column(f"{comment} WHERE rolname = '{REPLICATION_USER}'"))

    def write_ledger(self, client: Client, text: str) -> None:
        client.query(f"COMMENT ON ROLE {REPLICATION_USER} IS {quote(text)}")

    def set_system_users(self, client: Client) -> None:
        if not _role_exists(client, ROOT_USER):
            client.query(
                f"CREATE ROLE {ROOT_USER} CREATEDB CREATEROLE;"
                f"GRANT pg_monitor, pg_signal_backend TO {ROOT_USER} WITH ADMIN OPTION;"
                f"GRANT ALL ON SCHEMA public TO {ROOT_USER};"
                f"CREATE ROLE {REPLICATION_USER} LOGIN REPLICATION"
            )
        password = _password_literal(self.replication_password)
        client.query(f"ALTER ROLE {REPLICATION_USER} PASSWORD {password}")

    def set_root(self, client: Client) -> None:
        if not self.desired["root_enabled"]:
            client.query(f"ALTER ROLE {ROOT_USER} NOLOGIN PASSWORD NULL")
            _disconnect(client, ROOT_USER)
            return
        password = self.desired["root_password"]
        clause = "" if password is None else f"PASSWORD {_password_literal(password)}"
        client.query(f"ALTER ROLE {ROOT_USER} LOGIN {clause}")

    def apply_tombstone(self, client: Client, tombstone: Tombstone) -> None:
        name, target = tombstone["name"], _identifier(tombstone["name"])
        if tombstone["kind"] == "database":
            if client.query(f"{DATABASES_QUERY} AND datname = {quote(name)} AND datistemplate"):
                client.query(f"ALTER DATABASE {target} IS_TEMPLATE false")
            client.query(f"DROP DATABASE IF EXISTS {target} WITH (FORCE)")
        elif not _role_exists(client, name):
            return
        elif tombstone["kind"] == "grant":
            database = tombstone["database"]
            if client.query(f"SELECT 1 FROM pg_database WHERE datname = {quote(database)}"):
                source = _identifier(database)
                client.query(f"REVOKE ALL ON DATABASE {source} FROM {target} CASCADE")
                _disconnect(client, name, f"datname = {quote(database)}")
        elif tombstone["new_name"]:
            if tombstone["new_name"] != name:
                client.query(f"ALTER ROLE {target} RENAME TO {_identifier(tombstone['new_name'])}")
        else:
            # Unlike NOLOGIN, this leaves the user in the report if the deletion fails.
            client.query(f"ALTER ROLE {target} CONNECTION LIMIT 0")
            _disconnect(client, name)
            # The user's tables outlive the user.
            release = f"REASSIGN OWNED BY {target} TO {ROOT_USER}; DROP OWNED BY {target}"
            for database in client.column(
                "SELECT DISTINCT datname FROM pg_shdepend JOIN pg_database ON oid = dbid"
                f" WHERE refobjid = {quote(target)}::regrole"
            ):
                with self.connect(database=database) as session:
                    session.query(release)
            client.query(f"{release}; DROP ROLE {target}")

    def create_database(self, client: Client, database: Database) -> None:
        target = _identifier(database["name"])
        if not client.query(f"{DATABASES_QUERY} AND datname = {quote(database['name'])}"):
            encoding = database["character_set"] or "UTF8"
            collation = database["collate"] or ("C.UTF-8" if encoding == "UTF8" else "C")
            locale = f"LOCALE {quote(collation)}"
            if collation == "en_US.UTF-8" and not Path("/usr/lib/locale/en_US.utf8").exists():
                # The images of older releases have no libc locales.
                locale = "LOCALE_PROVIDER icu ICU_LOCALE 'en-US'"
            client.query(
                f"CREATE DATABASE {target} OWNER {ROOT_USER} TEMPLATE template0"
                f" ENCODING {quote(encoding)} {locale}"
            )
        client.query(f"REVOKE ALL ON DATABASE {target} FROM PUBLIC")

    def set_password(self, client: Client, name: str, host: str, password: str) -> None:
        role = f"ROLE {_identifier(name)} LOGIN PASSWORD {_password_literal(password)}"
        if _role_exists(client, name):
            client.query(f"ALTER {role}")
        else:
            client.query(f"CREATE {role} ADMIN {ROOT_USER}")

    def granted_databases(self, client: Client, name: str, host: str) -> set[str] | None:
        rows = client.query(f"{GRANTS_QUERY} WHERE rolname = {quote(name)}")
        return {row["db"] for row in rows} if rows else None

    def grant(self, client: Client, name: str, host: str, database: str) -> None:
        if client.query(f"{DATABASES_QUERY} AND datname = {quote(database)}"):
            with self.connect(database=database) as session:
                if session.query("SELECT 1 FROM pg_namespace WHERE nspname = 'public'"):
                    session.query(f"GRANT ALL ON SCHEMA public TO {_identifier(name)}")
            client.query(f"GRANT ALL ON DATABASE {_identifier(database)} TO {_identifier(name)}")

    def inspect(self, client: Client) -> ObservedState:
        status = client.query(STATUS_QUERY)[0]
        # Replay pauses when the primary raises one of STANDBY_LIMITS. A restart adopts the value.
        if status["is_paused"] == "t":
            self.needs_restart = True
        users = client.query(
            f"{GRANTS_QUERY} WHERE rolcanlogin AND rolname NOT IN ('postgres', '{ROOT_USER}',"
            f" '{REPLICATION_USER}') ORDER BY 1, 3 LIMIT {LIST_ROWS_MAX}"
        )
        state: ObservedState = {
            "version": status["version"].split()[0],
            "writable": status["is_standby"] == "f",
            "position": int(status["position"]),
            "replication": "",
            "replication_error": "",
            "restart_required": self._restart_values != self._values_at_start,
            "root_enabled": status["root_enabled"] == "t",
            "databases": client.column(f"{DATABASES_QUERY} ORDER BY 1 LIMIT {LIST_ROWS_MAX}"),
            "users": group_grants(users),
        }
        if self.desired["role"] == "replica":
            state["replication"] = "streaming"
            if status["receiver"] != "streaming":
                errors = re.findall(r"FATAL: +(.*)", "\n".join(self.log.copy())) or [""]
                is_lost = re.search("been removed|been invalidated|no longer|forked", errors[-1])
                state["replication"] = "failed" if is_lost else "connecting"
                state["replication_error"] = errors[-1]
        return state


def create_engine(machine: Machine) -> PostgreSQL:
    """Return the engine for the agent's loop."""
    return PostgreSQL(machine)
