"""The MariaDB engine.

The server always starts with `read_only`, which only the superuser can bypass or clear. Replicas
log the transactions that they apply, so `gtid_binlog_pos` is the position in every role.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
import shutil
import signal
from contextlib import suppress
from pathlib import Path

from .data_volume import MIB, MOUNT_POINT, EngineError, make_directory, run, write_file
from .database_engine import (
    APPLY_TIMEOUT_S,
    LIST_ROWS_MAX,
    RUN_DIRECTORY,
    DatabaseEngine,
    digest,
    group_grants,
    memory_mib,
)
from .database_state import (
    REPLICATION_USER,
    ROOT_USER,
    Database,
    ObservedState,
    SettingValue,
    Tombstone,
)
from .engine import Machine
from .loop import log
from .sql_clients import Client, MariadbClient, quote

CONFIG_FILE = RUN_DIRECTORY / "my.cnf"
SOCKET = RUN_DIRECTORY / "mariadb.sock"
ROOT = f"'{ROOT_USER}'@'%'"
LEDGER_TABLE = "ringstack_ledger"
ZONE_DIRECTORY = Path("/usr/share/zoneinfo")
ZONE_LOAD_BYTES = 128 * MIB  # With less free space, loading time zones could wait for space.
LOG_FILE_OPTION = "--innodb-log-file-size=64M"
RESTART_SETTINGS = frozenset(
    {"innodb_buffer_pool_size", "innodb_log_buffer_size", "innodb_open_files", "performance_schema"}
)
SERVER_CHARSET_SETTINGS = ("character_set_server", "collation_server")
# Root has no global write privilege, CREATE USER or GRANT OPTION: each would let it take over the
# superuser. MariaDB uses only the most specific database grant, so the first ones restrict the
# last. The prefix #mysql50# is an alias for a database's directory.
ROOT_GRANTS = (
    "PROCESS, SHOW DATABASES, BINLOG MONITOR, SLAVE MONITOR ON *.*",
    "SELECT ON mysql.*",
    "SELECT ON sys.*",
    r"SELECT ON `performance\_schema`.*",
    "SHOW VIEW ON `#mysql50#%`.*",
    "ALL ON `%`.*",
)
STATUS_QUERY = f"""
SELECT @@version AS version, @@read_only AS read_only, @@gtid_binlog_pos AS position,
  (SELECT json_extract(priv, '$.account_locked') FROM mysql.global_priv
   WHERE user = '{ROOT_USER}' AND host = '%') AS is_root_locked"""
DATABASES_QUERY = f"""
SELECT schema_name FROM information_schema.schemata
WHERE BINARY schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
ORDER BY 1 LIMIT {LIST_ROWS_MAX}"""
GRANTS_QUERY = """
SELECT user AS name, host AS host, db AS db
FROM mysql.global_priv LEFT JOIN mysql.db USING (user, host)"""


def _account(name: str, host: str) -> str:
    return f"{quote(name)}@{quote(host)}"


def _pattern(database: str) -> str:
    """Escape the wildcards of GRANT, with which a name such as `mysq_` would match `mysql`."""
    return re.sub(r"([\\_%])", r"\\\1", database)


def _identified_by(password: str) -> str:
    inner = hashlib.sha1(password.encode()).digest()
    return f"IDENTIFIED BY PASSWORD '*{hashlib.sha1(inner).hexdigest().upper()}'"


def _literal(value: SettingValue) -> str:
    if not isinstance(value, str):
        return str(int(value) if isinstance(value, bool) else value)
    if not re.fullmatch(r"[\w,./-]*", value):
        raise EngineError("A setting contains a forbidden character.")
    return quote(value)


def _grants(client: Client, name: str, host: str) -> list[str]:
    """Return a user's database patterns: [""] if it has none, and [] if it does not exist."""
    condition = f"user = {quote(name)} AND host = {quote(host.lower())}"
    return [row["db"] for row in client.query(f"{GRANTS_QUERY} WHERE {condition}")]


def _revoke(client: Client, pattern: str, name: str, host: str) -> None:
    client.query(f"REVOKE ALL ON {quote(pattern, '`')}.* FROM {_account(name, host)}")
    client.query(f"KILL CONNECTION USER {_account(name, '%')}")


def enforce_log_limit(client: Client, directory: Path, limit_bytes: int) -> None:
    """Purge the binary log files beyond a limit, even if a replica is still reading them.

    The server never purges a file that a connected replica reads. The replicas are therefore
    disconnected first; those whose files remain reconnect and continue.
    """
    sizes: dict[str, int] = {}
    # SHOW BINARY LOGS would wait for a commit that is blocked by a full volume.
    paths = [path for path in directory.glob("binlog.*") if path.suffix[1:].isdigit()]
    for path in sorted(paths, key=lambda path: int(path.suffix[1:])):
        with suppress(FileNotFoundError):  # The server has just purged the file.
            sizes[path.name] = path.stat().st_size
    names = list(sizes)
    # The active file is still growing, and the oldest one may hold a single large transaction.
    if sum(sizes[name] for name in names[1:-1]) <= limit_bytes:
        return
    client.query(f"KILL CONNECTION USER {_account(REPLICATION_USER, '%')}")
    client.query("DO sleep(0.1)")  # If a session outlasts this, the next call purges its file.
    # The server caches which file is in use, so PURGE would do nothing. Setting the limit clears
    # that cache and purges the excess.
    client.query(f"SET GLOBAL max_binlog_total_size = {limit_bytes:d}")


class MariaDB(DatabaseEngine):
    """MariaDB 11.4 or later, which can bound the size of the binary log."""

    os_user = "mysql"
    process_name = "mariadbd"
    stop_signal = signal.SIGTERM
    directory = MOUNT_POINT / "mariadb"
    _active_settings: dict[str, SettingValue]
    _source: tuple[str, str] | None = None

    def initialize(self, directory: Path) -> None:
        for name in ("data", "log", "tmp"):
            make_directory(directory / name, self.os_user)
        options = ("--skip-test-db", "--skip-name-resolve", "--innodb-flush-log-at-trx-commit=0")
        command = ("mariadb-install-db", "--no-defaults", f"--datadir={directory}/data")
        run(*command, *options, LOG_FILE_OPTION, user=self.os_user)

    def _settings(self) -> dict[str, SettingValue]:
        volume_bytes = self.desired["volume_gb"] * 1024 * MIB
        return {
            "innodb_buffer_pool_size": memory_mib() // 32 * 8 * MIB,
            "character_set_server": "utf8mb4",
            # The default without NO_ENGINE_SUBSTITUTION, so that ENGINE=MyISAM selects InnoDB.
            "sql_mode": "STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_CREATE_USER",
            **self.desired["settings"],
            "max_binlog_total_size": volume_bytes // (4 if self.desired["replica_ids"] else 16),
        }

    def prepare_start(self, *, is_clone: bool, is_first_start: bool) -> list[str]:
        # Each start discards the replication state, so a clone never contacts an earlier source.
        logs = self.directory / "log"
        for path in (*logs.glob("relay*"), *RUN_DIRECTORY.glob("*.info")):
            path.unlink()
        self._source = None
        # A collation that contradicts the character set would prevent the start.
        self._active_settings = {
            name: value for name, value in self._settings().items() if "collation" not in name
        }
        settings = self._active_settings | {
            "datadir": f"{self.directory}/data",
            "tmpdir": f"{self.directory}/tmp",
            "socket": str(SOCKET),
            "pid_file": f"{RUN_DIRECTORY}/mariadb.pid",
            "ssl_key": f"{RUN_DIRECTORY}/key.pem",
            "ssl_cert": f"{RUN_DIRECTORY}/certificate.pem",
            "skip_name_resolve": 1,
            "local_infile": 0,
            "symbolic_links": 0,  # Otherwise any user could write files with DATA DIRECTORY.
            "secure_file_priv": "/dev/null",
            "enforce_storage_engine": "InnoDB",  # A clone loses the rows of other engines.
            "read_only": 1,
            "server_id": int(digest(self.desired["instance_id"]), 16) % (2**32 - 1) + 1,
            "log_bin": f"{logs}/binlog",
            "binlog_format": "ROW",
            "max_binlog_size": 16 * MIB,
            "slave_connections_needed_for_purge": 0,
            "log_bin_trust_function_creators": 1,
            "log_slave_updates": 1,
            "gtid_strict_mode": 1,
            "sync_binlog": 1,
            "innodb_flush_log_at_trx_commit": 1,
            "skip_slave_start": 1,
            "slave_net_timeout": 30,
            "relay_log": f"{logs}/relay",
            "relay_log_space_limit": self.desired["volume_gb"] * 128 * MIB,
            "master_info_file": f"{RUN_DIRECTORY}/master.info",
            "relay_log_info_file": f"{RUN_DIRECTORY}/relay.info",
        }
        lines = "".join(f"{name} = {_literal(value)}\n" for name, value in settings.items())
        write_file(CONFIG_FILE, f"[mariadbd]\n{lines}", self.os_user)
        return ["/usr/sbin/mariadbd", f"--defaults-file={CONFIG_FILE}", LOG_FILE_OPTION]

    def reconfigure(self, *, has_new_tls: bool) -> None:
        settings, active = self._settings(), self._active_settings
        # Each of these changes the other, so both are set again, the collation last.
        if any(settings.get(name) != active.get(name) for name in SERVER_CHARSET_SETTINGS):
            for name in SERVER_CHARSET_SETTINGS:
                active.pop(name, None)
        with self.connect() as client:
            if has_new_tls:
                client.query("FLUSH LOCAL SSL")
            for name in sorted({*settings, *active} - RESTART_SETTINGS):
                if name not in settings:
                    client.query(f"SET GLOBAL {quote(name, '`')} = DEFAULT")
                    del active[name]
                elif settings[name] != active.get(name):
                    client.query(f"SET GLOBAL {quote(name, '`')} = {_literal(settings[name])}")
                    active[name] = settings[name]
        try:
            self._load_time_zones()
        except (EngineError, OSError) as error:  # The server is useful without them.
            log(f"could not load the time zones; the next change retries: {error}")

    def _load_time_zones(self) -> None:
        """Fill the time zone tables from the image, unless they have its version.

        Each server loads its own without logging, so the position of a fenced primary stays final.
        """
        marker, names = self.directory / "time-zones", sorted(ZONE_DIRECTORY.iterdir())
        version = digest((ZONE_DIRECTORY / "tzdata.zi").read_text(), [*map(str, names)])
        if marker.exists() and marker.read_text() == version:
            return
        if shutil.disk_usage(MOUNT_POINT).free > ZONE_LOAD_BYTES:
            session = "SET sql_mode = '', autocommit = 1, max_statement_time = 0"
            script = (
                f"mariadb-tzinfo-to-sql --skip-write-binlog {ZONE_DIRECTORY} | mariadb"
                f' --no-defaults --skip-ssl --socket={SOCKET} --init-command="{session}" mysql'
            )
            run("timeout", str(5 * APPLY_TIMEOUT_S), "bash", "-o", "pipefail", "-c", script)
            write_file(marker, version)

    def connect(self, timeout_s: float = APPLY_TIMEOUT_S) -> Client:
        client = MariadbClient(SOCKET, timeout_s + 5)
        client.query(
            "SET NAMES utf8mb4, sql_mode = 'NO_BACKSLASH_ESCAPES,NO_AUTO_CREATE_USER',"
            " autocommit = 1, lock_wait_timeout = 10, wait_timeout = 600,"
            f" max_statement_time = {timeout_s}"
        )
        return client

    def assume_role(self, client: Client) -> None:
        role = self.desired["role"]
        source = None
        if role == "replica":
            address = ipaddress.ip_address(self.desired["source_address"])
            source = (str(address), self.replication_password)
        if source != self._source:
            client.query("STOP SLAVE IO_THREAD")
            for status in client.query("SHOW SLAVE STATUS") if role == "primary" else ():
                wait = f"SELECT master_gtid_wait({quote(status['Gtid_IO_Pos'])}, 100)"
                if status["Slave_SQL_Running"] == "Yes" and client.column(wait) != ["0"]:
                    raise EngineError("The promotion has not finished: the relay log is not empty.")
            client.query("STOP SLAVE")
            client.query("RESET SLAVE ALL")
            self._source = None
            if source:
                client.query("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
                client.query(
                    f"CHANGE MASTER TO master_host = '{source[0]}', master_use_gtid = slave_pos,"
                    f" master_user = '{REPLICATION_USER}', master_password = '{source[1]}',"
                    f" master_ssl = 1, master_ssl_ca = '{RUN_DIRECTORY}/ca.pem',"
                    " master_ssl_verify_server_cert = 1, master_connect_retry = 2"
                )
                client.query("START SLAVE")
            self._source = source
        if role == "primary":
            client.query("SET GLOBAL read_only = 0")

    def read_ledger(self, client: Client) -> str:
        if not client.query(f"SHOW TABLES FROM mysql LIKE '{LEDGER_TABLE}'"):
            return ""
        return "".join(client.column(f"SELECT content FROM mysql.{LEDGER_TABLE}"))

    def write_ledger(self, client: Client, text: str) -> None:
        table = f"mysql.{LEDGER_TABLE}"
        client.query(f"CREATE TABLE IF NOT EXISTS {table} (id int PRIMARY KEY, content longblob)")
        client.query(f"REPLACE INTO {table} VALUES (1, {quote(text)})")

    def set_system_users(self, client: Client) -> None:
        client.query(f"CREATE USER IF NOT EXISTS {ROOT} ACCOUNT LOCK")
        for grant in ROOT_GRANTS:
            client.query(f"GRANT {grant} TO {ROOT}")
        identity = f"{_account(REPLICATION_USER, '%')} {_identified_by(self.replication_password)}"
        client.query(f"GRANT REPLICATION SLAVE ON *.* TO {identity} REQUIRE SSL")

    def set_root(self, client: Client) -> None:
        password = self.desired["root_password"]
        if self.desired["root_enabled"] and password is not None:
            client.query(f"ALTER USER {ROOT} {_identified_by(password)} ACCOUNT UNLOCK")
        elif not self.desired["root_enabled"]:
            client.query(f"ALTER USER {ROOT} ACCOUNT LOCK")
            for session in client.column(
                "SELECT id FROM information_schema.processlist"
                f" WHERE user = '{ROOT_USER}' AND host <> 'localhost'"
            ):
                client.query(f"KILL CONNECTION {session}")

    def apply_tombstone(self, client: Client, tombstone: Tombstone) -> None:
        name, host = tombstone["name"], tombstone["host"]
        if tombstone["kind"] == "database":
            for row in client.query(f"{GRANTS_QUERY} WHERE db = {quote(_pattern(name))}"):
                _revoke(client, row["db"], row["name"], row["host"])
            client.query(f"DROP DATABASE IF EXISTS {quote(name, '`')}")
        elif tombstone["kind"] == "grant":
            if (pattern := _pattern(tombstone["database"])) in _grants(client, name, host):
                _revoke(client, pattern, name, host)
        elif not tombstone["new_name"]:
            client.query(f"DROP USER IF EXISTS {_account(name, host)}")
            client.query(f"KILL CONNECTION USER {_account(name, '%')}")
        elif _grants(client, name, host):
            new_account = _account(tombstone["new_name"], tombstone["new_host"] or host)
            if new_account != _account(name, host):
                client.query(f"RENAME USER {_account(name, host)} TO {new_account}")

    def create_database(self, client: Client, database: Database) -> None:
        options = {"CHARACTER SET": database["character_set"], "COLLATE": database["collate"]}
        clauses = " ".join(f"{key} {quote(value)}" for key, value in options.items() if value)
        client.query(f"CREATE DATABASE IF NOT EXISTS {quote(database['name'], '`')} {clauses}")

    def set_password(self, client: Client, name: str, host: str, password: str) -> None:
        verb = "ALTER" if _grants(client, name, host) else "CREATE"
        client.query(f"{verb} USER {_account(name, host)} {_identified_by(password)}")

    def granted_databases(self, client: Client, name: str, host: str) -> set[str] | None:
        patterns = set(_grants(client, name, host))
        names = {pattern.replace("\\", "") for pattern in patterns}
        return {database for database in names if _pattern(database) in patterns} if names else None

    def grant(self, client: Client, name: str, host: str, database: str) -> None:
        client.query(f"GRANT ALL ON {quote(_pattern(database), '`')}.* TO {_account(name, host)}")

    def inspect(self, client: Client) -> ObservedState:
        status = client.query(STATUS_QUERY)[0]
        users = client.query(
            f"{GRANTS_QUERY} WHERE host NOT IN ('', 'localhost') AND user NOT IN"
            f" ('{ROOT_USER}', '{REPLICATION_USER}') ORDER BY 1, 2, 3 LIMIT {LIST_ROWS_MAX}"
        )
        settings = self._settings()
        enforce_log_limit(client, self.directory / "log", int(settings["max_binlog_total_size"]))
        state: ObservedState = {
            "version": status["version"].partition("-")[0],
            "writable": status["read_only"] in ("0", "OFF"),
            "position": int(status["position"].rpartition("-")[2] or 0),
            "replication": "",
            "replication_error": "",
            "restart_required": any(
                settings.get(name) != self._active_settings.get(name) for name in RESTART_SETTINGS
            ),
            "root_enabled": status["is_root_locked"] == "false",
            "databases": client.column(DATABASES_QUERY),
            "users": group_grants(row | {"db": row["db"].replace("\\", "")} for row in users),
        }
        for replica in client.query("SHOW SLAVE STATUS"):
            threads = {replica["Slave_IO_Running"], replica["Slave_SQL_Running"]}
            state["replication"] = (
                "streaming" if threads == {"Yes"} else "failed" if "No" in threads else "connecting"
            )
            state["replication_error"] = (replica["Last_SQL_Error"] or replica["Last_IO_Error"])[
                :500
            ]
        return state


def create_engine(machine: Machine) -> MariaDB:
    """Return the engine for the agent's loop."""
    return MariaDB(machine)
