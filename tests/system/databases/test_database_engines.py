"""The agent's engines with real PostgreSQL and MariaDB servers."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ringstack.services.database.datastores import DATASTORES, Parameter
from ringstack.services.managed_guests.agent.database_engine import digest
from ringstack.services.managed_guests.agent.database_state import ObservedState
from tests.support.labs.engine_cloud import until
from tests.support.labs.engine_lab import ENVIRONMENT, ROOT_PASSWORD, ApplyError, Guest, Lab, run

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="namespaces and loop devices need root"),
]

ESCALATIONS = {
    "postgresql": [
        "COPY (SELECT 1) TO PROGRAM 'true'",
        "COPY (SELECT 1) TO '/tmp/file'",
        "SELECT pg_read_file('/run/database/key.pem')",
        "SELECT lo_import('/etc/passwd')",
        "GRANT pg_execute_server_program TO root",
        "CREATE ROLE x IN ROLE pg_read_server_files",
        "CREATE ROLE x SUPERUSER",
        "CREATE ROLE x REPLICATION",
        "ALTER ROLE postgres PASSWORD 'x'",
        "ALTER ROLE ringstack_replication PASSWORD 'x'",
        "ALTER SYSTEM SET archive_command = 'true'",
        "ALTER DATABASE app SET session_preload_libraries = 'x'",
        "CREATE EXTENSION file_fdw",
        "CREATE FUNCTION f() RETURNS int AS 'libc.so.6', 'getpid' LANGUAGE c",
        "SELECT pg_promote()",
        "COMMENT ON ROLE ringstack_replication IS ''",
    ],
    "mariadb": [
        "SELECT 1 INTO OUTFILE '/tmp/file'",
        "LOAD DATA INFILE '/etc/passwd' INTO TABLE t",
        "UPDATE mysql.global_priv SET priv = priv",
        "UPDATE `#mysql50#mysql`.global_priv SET priv = priv",
        "DROP DATABASE `#mysql50#mysql`",
        "CREATE TABLE sys.x (id int)",
        "DELETE FROM mysql.ringstack_ledger",
        "CREATE VIEW v AS SELECT * FROM mysql.db; DELETE FROM v",
        "RENAME USER root@localhost TO x@'%'",
        "SET PASSWORD FOR root@localhost = PASSWORD('x')",
        "GRANT ALL ON `m%`.* TO root@'%'",
        "CREATE DEFINER = root@localhost PROCEDURE p() SELECT 1",
        "INSTALL SONAME 'ha_archive'",
        "CREATE FUNCTION f RETURNS INTEGER SONAME 'x.so'",
        "SET GLOBAL general_log_file = '/tmp/file'",
        "SET GLOBAL read_only = 0",
        "SET sql_log_bin = 0",
        "SET gtid_domain_id = 1",
    ],
}


def database(name: str, character_set: str = "", collate: str = "") -> dict[str, str]:
    return {"name": name, "character_set": character_set, "collate": collate}


def user(name: str, password: str | None, *databases: str) -> dict[str, Any]:
    secret = {"password": password, "password_id": ""}
    return {"name": name, "host": "%", **secret, "databases": list(databases)}


def tombstone(kind: str, name: str, new_name: str = "") -> dict[str, str]:
    names = {"name": name, "host": "%", "new_name": new_name, "new_host": "%"}
    return {"id": f"{kind} {name}", "kind": kind, **names}


@pytest.fixture(params=list(DATASTORES))
def lab(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Lab]:
    with contextlib.closing(Lab(request.param, tmp_path)) as lab:
        yield lab


@pytest.fixture
def primary(lab: Lab) -> Guest:
    guest = Guest(lab)
    observed = guest.apply(databases=[database("app")])
    assert msgspec.convert(
        observed, ObservedState
    ).keys() == ObservedState.__annotations__.keys() - {"error"}
    guest.sql("CREATE TABLE t (id int PRIMARY KEY)")
    return guest


@contextlib.contextmanager
def writing(guest: Guest, first: int = 1) -> Iterator[Callable[[], int]]:
    """Insert consecutive rows. The function returns the last acknowledged one."""
    script, output = (guest.volume.with_name(name) for name in ("script", "acknowledged"))
    rows = range(first, first + 200000)
    script.write_text("".join(f"INSERT INTO t VALUES ({row}); SELECT {row};\n" for row in rows))
    with script.open() as stdin, output.open("w") as stdout:
        command = guest.client()
        process = subprocess.Popen(command, stdin=stdin, stdout=stdout, env=ENVIRONMENT)

    def acknowledged() -> int:
        return max(map(int, output.read_text().split()), default=0)

    until(lambda: acknowledged() > first + 20, "the first commits")
    yield acknowledged
    process.wait(30)


def row_count(guest: Guest) -> int:
    return int(guest.sql("SELECT count(*) FROM t"))


def has_rows(guest: Guest, count: int) -> bool:
    return row_count(guest) == count


def add_replica(primary: Guest) -> Guest:
    replica_id = f"guest{len(primary.lab.guests) + 1}"
    primary.apply(replica_ids=[*primary.desired["replica_ids"], replica_id])
    replica = Guest(primary.lab, primary)
    replica.follow(primary)
    return replica


def test_users_and_databases(primary: Guest) -> None:
    password = "a'\"`\\; \\! touch /tmp/x --"
    name, other = "o'\"`\\!;--", "mysq_"
    observed = primary.apply(
        databases=[database("app"), database(other), database(name)],
        users=[user("ann", password, other), user(name, "pässword", name)],
    )
    assert set(observed["databases"]) == {"app", other, name}
    assert {"name": "ann", "host": "%", "databases": [other]} in observed["users"]
    primary.sql("SELECT 1", name, "pässword", name)
    primary.sql("CREATE TABLE a (id int); INSERT INTO a VALUES (7)", "ann", password, other)
    for forbidden in ("app", "mysql"):
        primary.rejection("SELECT 1", "ann", password, forbidden)

    primary.apply(users=[user("bob", None, "app")], tombstones=[tombstone("user", "ann", "bob")])
    for granted in ("app", other):
        primary.sql("SELECT 1", "bob", password, granted)
    revocation = tombstone("grant", "bob")
    primary.apply(tombstones=[revocation | {"id": db, "database": db} for db in (other, "absent")])
    primary.rejection("SELECT 1", "bob", password, other)
    primary.apply(users=[user("bob", "new", "app", "absent")])
    primary.rejection("SELECT 1", "bob", password, "app")
    primary.sql("SELECT 1", "bob", "new", "app")

    observed = primary.apply(databases=[], users=[])
    assert (len(observed["databases"]), len(observed["users"])) == (3, 2)
    deletions = [tombstone("user", "bob"), tombstone("user", name), tombstone("database", name)]
    observed = primary.apply(tombstones=deletions)
    assert (observed["databases"], observed["users"]) == (["app", other], [])
    assert primary.sql("SELECT id FROM a", "root", ROOT_PASSWORD, other) == "7"

    # A tombstone runs once, also across a power cut.
    primary.apply(
        tombstones=[tombstone("database", other)],
        databases=[database(other)],
        users=[user("eve", "x", other)],
    )
    primary.sql("CREATE TABLE a (id int); INSERT INTO a VALUES (8)", "eve", "x", other)
    primary.cut_power()
    primary.boot()
    primary.apply()
    assert primary.sql("SELECT id FROM a", "eve", "x", other) == "8"


def test_branch_and_promotion_preserve_changes_made_in_sql(primary: Guest) -> None:
    catalog = {
        "databases": [database("app"), database("dropped")],
        "users": [user("ann", "old", "app")],
        "root_password": ROOT_PASSWORD,
    }
    primary.apply(**catalog)
    replica = add_replica(primary)
    catalog["users"] = [user("ann", "old", "app"), user("bob", "old", "app")]
    for guest in (primary, replica):
        guest.apply(**catalog)
    is_mariadb = primary.lab.engine == "mariadb"
    change = (
        "SET PASSWORD = PASSWORD('new')" if is_mariadb else "ALTER USER SESSION_USER PASSWORD 'new'"
    )
    primary.sql("DROP DATABASE dropped")
    if not is_mariadb:
        primary.sql("GRANT CONNECT ON DATABASE app TO PUBLIC; REVOKE ALL ON DATABASE app FROM bob")
    for login in (("ann", "old"), ("bob", "old"), ()):
        primary.sql(change, *login)
    branch = Guest(primary.lab, primary)
    before = primary.apply(role="fenced")
    replica.catch_up(primary)
    # The primary has not applied this change, so each copy must.
    catalog["databases"] = [database("app"), database("dropped"), database("late")]
    replica.apply(**catalog)
    for guest in (branch, replica):
        observed = guest.apply(**catalog, role="primary", source_address="")
        assert (observed["databases"], observed["users"]) == (["app", "late"], before["users"])
        for name in ("ann", "bob", "root"):
            guest.sql("SELECT 1", name, "new")

    # The API sets the same passwords again, except for bob.
    users = [user("ann", "old", "app") | {"password_id": "2"}, user("bob", "old", "app")]
    branch.apply(users=users, root_password_id="2")
    for name, password in ("ann", "old"), ("bob", "new"), ("root", ROOT_PASSWORD):
        branch.sql("SELECT 1", name, password)


def test_new_primary_runs_only_the_deletions_that_it_lacks(primary: Guest) -> None:
    primary.apply(databases=[database("app"), database("pending")])
    replica = add_replica(primary)
    tombstones = [tombstone("database", "app")]
    primary.apply(tombstones=tombstones)
    primary.sql("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    primary.apply(role="fenced")
    replica.catch_up(primary)
    observed = replica.apply(
        role="primary",
        source_address="",
        databases=[database("app")],
        tombstones=[*tombstones, tombstone("database", "pending")],
    )
    assert (observed["databases"], row_count(replica)) == (["app"], 1)


@pytest.mark.parametrize("lab", ["postgresql"], indirect=True)
def test_failed_deletion_is_reported_and_never_repeated(primary: Guest) -> None:
    primary.apply(settings={"max_prepared_transactions": 1}, restart_count=1)
    primary.sql("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'x'")
    primary.apply(databases=[], tombstones=[tombstone("database", "app")])
    assert "database app was not deleted" in primary.apply(restart_count=2)["object_error"]
    primary.sql("COMMIT PREPARED 'x'; INSERT INTO t VALUES (2)")
    assert primary.apply(databases=[database("app")])["object_error"] == ""
    assert row_count(primary) == 2
    second = tombstone("database", "app") | {"id": "second"}
    assert primary.apply(databases=[], tombstones=[second])["databases"] == []


@pytest.mark.parametrize("lab", ["postgresql"], indirect=True)
def test_failed_object_blocks_nothing_else(primary: Guest) -> None:
    databases = [database("app"), database("closed")]
    primary.apply(databases=databases, users=[user("eve", "x", "app", "closed")])
    primary.sql("ALTER DATABASE closed ALLOW_CONNECTIONS false")
    observed = primary.apply(
        users=[user("ann", "x", "closed"), user("bob", "x", "app")],
        tombstones=[tombstone("user", "eve")],
    )
    assert re.match("user eve was not deleted: .*; user ann: .*closed", observed["object_error"])
    assert [entry["name"] for entry in observed["users"]] == ["ann", "bob", "eve"]
    primary.rejection("SELECT 1", "eve", "x")
    primary.sql("SELECT 1", "bob", "x")
    assert primary.apply(role="fenced")["object_error"] == ""
    assert primary.apply(role="primary")["writable"]
    primary.sql("ALTER DATABASE closed ALLOW_CONNECTIONS true")
    until(lambda: primary.call("observe").get("object_error") == "", "the retry", 40)
    primary.sql("SELECT 1", "ann", "x", "closed")


@pytest.mark.parametrize("lab", ["mariadb"], indirect=True)
def test_every_table_is_crash_safe(primary: Guest) -> None:
    engines = ("MyISAM", "MEMORY", "Aria")
    for name in engines:
        primary.sql(
            f"CREATE TABLE {name} (id int) ENGINE {name}; ALTER TABLE {name} ENGINE {name};"
            f"CREATE TEMPORARY TABLE u (id int) ENGINE {name}; INSERT INTO {name} VALUES (1)"
        )
    primary.rejection("SET enforce_storage_engine = NULL")
    query = "SELECT DISTINCT engine FROM information_schema.tables WHERE table_schema = 'app'"
    assert primary.sql(query) == "InnoDB"
    branch = Guest(primary.lab, primary)
    branch.apply()
    assert branch.sql(f"SELECT count(*) FROM {', '.join(engines)}") == "1"


@pytest.mark.parametrize("has_power_cut", [False, True])
def test_full_volume_recovers_after_a_resize(primary: Guest, has_power_cut: bool) -> None:
    primary.sql("CREATE TABLE b (v text)")
    primary.shell("fallocate -l $(($(df --output=avail -B1 /data | tail -1) - 4000000)) /data/fill")
    value = "repeat('x', 60000) FROM seq_1_to_20"
    if primary.lab.engine == "postgresql":
        value = "repeat('x', 1000) FROM generate_series(1, 1000)"
    script = "".join(
        f"INSERT INTO b SELECT {value}; INSERT INTO t VALUES ({row}); SELECT {row};\n"
        for row in range(1, 200)
    )
    # MariaDB waits for free space instead of failing.
    command = ["timeout", "10", *primary.client()]
    result = subprocess.run(
        command, input=script, capture_output=True, text=True, env=ENVIRONMENT, check=False
    )
    assert result.returncode != 0
    if has_power_cut:
        primary.cut_power()
        primary.boot()
    with contextlib.suppress(ApplyError):
        primary.call("apply", primary.desired)
    run("truncate", "--size=2G", primary.volume)
    primary.shell("losetup --set-capacity /dev/vdb")
    assert primary.apply(volume_gb=2)["writable"]
    assert row_count(primary) >= len(result.stdout.split())
    primary.sql(f"INSERT INTO b SELECT {value};" * 20)


def test_root_is_restricted(primary: Guest) -> None:
    for statement in ESCALATIONS[primary.lab.engine]:
        error = primary.rejection(statement)
        assert re.search("denied|must be superuser|lack rights|Incorrect database", error), error
    if primary.lab.engine == "mariadb":
        assert primary.sql("SELECT load_file('/run/database/key.pem')") == "NULL"
        option = "DATA DIRECTORY '/dev/shm'"
        for engine in ("InnoDB", "MyISAM", "Aria"):
            primary.attempt(f"CREATE TABLE {engine} (id int) ENGINE {engine} {option}")
            primary.attempt(f"ALTER TABLE {engine} FORCE, {option}")
            primary.attempt(
                f"CREATE TABLE p{engine} (id int) ENGINE {engine}"
                f" PARTITION BY HASH (id) (PARTITION p {option})"
            )
        assert primary.shell("find /dev/shm -mindepth 1") == ""
    primary.sql("CREATE DATABASE extra")
    primary.sql("CREATE TABLE x (id int)", "root", ROOT_PASSWORD, "extra")
    observed = primary.apply(root_enabled=False)
    assert "extra" in observed["databases"]
    assert not observed["root_enabled"]
    primary.rejection("SELECT 1")
    assert primary.apply(root_enabled=True, root_password="other")["root_enabled"]
    primary.sql("SELECT 1", "root", "other")
    observed = primary.apply(users=[user(f"{'u' * 60}{n}", "x") for n in range(150)])
    assert observed["is_truncated"]
    assert len(json.dumps(observed)) < 32 * 1024


def sample(name: str, parameter: Parameter) -> object:
    strings = {
        "default_transaction_isolation": "serializable",
        "transaction_isolation": "SERIALIZABLE",
        "character_set_server": "utf8",
        "sql_mode": "ANSI,NO_BACKSLASH_ESCAPES",
    }
    if parameter.type == "string":
        return strings.get(name, "latin1_swedish_ci")
    return True if parameter.type == "boolean" else parameter.minimum


def test_settings_and_collations(primary: Guest) -> None:
    datastore = DATASTORES[primary.lab.engine]
    is_mariadb = datastore.name == "mariadb"
    show = "SELECT @@max_connections" if is_mariadb else "SHOW max_connections"
    default = primary.sql(show)
    assert primary.apply(settings={"max_connections": 55})["restart_required"] != is_mariadb
    assert primary.sql(show) == ("55" if is_mariadb else default)
    assert not primary.apply(restart_count=1)["restart_required"]
    assert primary.sql(show) == "55"
    for name, parameter in datastore.parameters.items():
        value = sample(name, parameter)
        if value != 0 or not parameter.restart_required:  # Zero is a default.
            observed = primary.apply(settings={"max_connections": 55, name: value})
            assert observed["restart_required"] == parameter.restart_required, name
    settings = {name: sample(name, value) for name, value in datastore.parameters.items()}
    assert not primary.apply(settings=settings, restart_count=2)["restart_required"]
    if is_mariadb:
        assert primary.sql("SELECT @@collation_server") == "latin1_swedish_ci"
    assert primary.apply(settings={})["restart_required"]
    primary.apply(restart_count=3, tls=primary.lab.tls(primary.address))
    assert primary.sql(show) == default
    pairs = [(name, item) for name, items in datastore.collations.items() for item in items]
    observed = primary.apply(databases=[database("-".join(pair), *pair) for pair in pairs])
    assert len(observed["databases"]) == len(pairs) + 1


def test_volume_grows_and_is_never_formatted_again(primary: Guest) -> None:
    primary.sql("INSERT INTO t VALUES (1)")
    with pytest.raises(ApplyError, match="has not reached 2 GiB"):
        primary.apply(volume_gb=2)
    run("truncate", "--size=2G", primary.volume)
    primary.shell("losetup --set-capacity /dev/vdb")
    assert primary.apply()["volume_total_bytes"] > 1.8 * 2**30
    primary.shell("kill -KILL $(cat /run/database.pid)")
    until(lambda: not primary.call("observe")["healthy"], "the report of the crash")
    until(lambda: primary.call("observe")["healthy"], "the automatic restart")
    assert row_count(primary) == 1
    primary.call("stop")
    primary.cut_power()
    with primary.volume.open("r+b") as volume:
        volume.seek(1080)  # The superblock's magic number.
        volume.write(b"\0\0")
    primary.boot()
    with pytest.raises(ApplyError, match="mount exited"):
        primary.apply(is_new_volume=True)
    blank = Guest(primary.lab)
    with pytest.raises(ApplyError, match="mount exited"):
        blank.apply(is_new_volume=False)
    assert blank.volume.stat().st_blocks == 0


def test_branch_has_every_commit_and_a_new_identity(primary: Guest) -> None:
    replica = add_replica(primary)
    with writing(primary) as acknowledged:
        before = acknowledged()
        branch = Guest(primary.lab, primary)
        primary.cut_power()
    assert branch.apply()["writable"]
    assert row_count(branch) >= before
    assert branch.shell("find /data -path '*pg_replslot/*'") == ""
    primary.boot()
    primary.apply()
    assert row_count(primary) >= acknowledged()
    replica.catch_up(primary)
    password = digest(primary.desired["replication_password"])
    for guest in (primary, replica):
        key_line = guest.desired["tls"]["key"].splitlines()[1]
        assert guest.shell(f"grep -rlF -e {key_line} -e {password} /data || true") == ""

    second_branch = Guest(primary.lab, replica)
    assert second_branch.apply()["replication"] == ""
    primary.sql("INSERT INTO t VALUES (-1)")
    second_branch.sql("INSERT INTO t VALUES (-1)")
    replica.apply(source_address=branch.address)
    until(
        lambda: re.search("denied|authentication", replica.call("observe")["replication_error"]),
        "the rejection of the source's replication password",
    )


def test_fence_blocks_prepared_transactions(primary: Guest) -> None:
    prepare, commit = "BEGIN; %s; PREPARE TRANSACTION 'x'", "COMMIT PREPARED 'x'"
    if primary.lab.engine == "mariadb":
        prepare, commit = "XA START 'x'; %s; XA END 'x'; XA PREPARE 'x'", "XA COMMIT 'x'"
    else:
        primary.apply(settings={"max_prepared_transactions": 1}, restart_count=1)
    primary.sql(prepare % "INSERT INTO t VALUES (1)")
    position = primary.apply(role="fenced")["position"]
    primary.rejection(commit)
    for statement in ("ANALYZE TABLE t", "OPTIMIZE TABLE t", "CREATE TEMPORARY TABLE u (id int)"):
        primary.attempt(statement)
    assert primary.call("observe")["position"] == position
    primary.apply(role="primary")
    primary.sql(commit)
    assert row_count(primary) == 1


def test_replica_fails_when_the_bounded_log_is_gone(primary: Guest) -> None:
    if primary.lab.engine == "mariadb":
        # The dead replica's connection stays open, like that of a frozen replica.
        primary.apply(settings={"net_write_timeout": 3600})
    replica = add_replica(primary)
    replica.call("stop")
    replica.kill()
    if primary.lab.engine == "mariadb":
        primary.sql("CREATE TABLE b (v longtext)")
        write = "INSERT INTO b VALUES (repeat('x', 8000000)); TRUNCATE b;"
        primary.sql(write * 45)
        size = "du -sm /data/mariadb/log 2>/dev/null | cut -f1"
        until(lambda: primary.call("observe") and int(primary.shell(size)) < 280, "the purge")
    else:
        primary.sql(
            "SELECT length(pg_logical_emit_message(true, '', repeat('x', 8000000))::text);" * 50
        )
        primary.apply(restart_count=1)  # The checkpoint removes the WAL.
    assert primary.call("observe")["volume_used_bytes"] < 600 * 2**20
    replica.boot()
    replica.apply()
    until(lambda: replica.call("observe")["replication"] == "failed", "the failure", 30)


def test_promotion_loses_no_commit_and_has_one_writer(primary: Guest) -> None:
    with writing(primary) as acknowledged:
        candidate, other = add_replica(primary), add_replica(primary)
        # A pending lower limit must not prevent the start as a standby.
        fenced = primary.apply(role="fenced", settings={"max_connections": 50})
    assert (fenced["role"], fenced["writable"]) == ("fenced", False)
    primary.cut_power()
    primary.boot()
    assert not primary.call("observe")["healthy"]
    assert primary.apply()["position"] == fenced["position"]
    for guest in (primary, candidate):
        guest.rejection("SET SESSION TRANSACTION READ WRITE; INSERT INTO t VALUES (-1)")
        guest.rejection("START TRANSACTION READ WRITE; INSERT INTO t VALUES (-1)")
    for replica in (candidate, other):
        replica.catch_up(primary)
    observed = candidate.apply(
        role="primary", source_address="", replica_ids=[primary.id, other.id]
    )
    assert observed["writable"]
    count = row_count(candidate)
    assert count >= acknowledged()
    candidate.sql("INSERT INTO t VALUES (-1)")
    for replica in (primary, other):
        replica.follow(candidate)
        until(partial(has_rows, replica, count + 1), "the new row")
        replica.rejection("INSERT INTO t VALUES (-2)")

    # Replicas continue after their primary raises a limit, and after a cancelled promotion.
    candidate.apply(settings={"max_connections": 200}, role="fenced")
    candidate.apply(role="primary", restart_count=1)
    candidate.apply(restart_count=2)
    candidate.sql("INSERT INTO t VALUES (-2)")
    until(
        lambda: other.call("observe") and other.attempt("SELECT min(id) FROM t").stdout == "-2\n",
        "the row after the restart",
    )
    assert other.apply(role="primary", source_address="", replication_password="new")["writable"]
    candidate.apply(replica_ids=[primary.id])
    for guest in (candidate, other):
        guest.sql("INSERT INTO t VALUES (-3)")


def test_image_has_the_time_zones_and_locales_that_clients_assume(primary: Guest) -> None:
    if primary.lab.engine == "mariadb":
        replica = add_replica(primary)
        for guest in primary, replica, Guest(primary.lab, primary):
            guest.apply()
            query = "SELECT convert_tz('2026-01-01 12:00', 'US/Eastern', 'Asia/Calcutta')"
            assert guest.sql(f"SET time_zone = 'Europe/Kiev'; {query}") == "2026-01-01 22:30:00"
        return
    assert primary.sql("SET timezone = 'Asia/Calcutta'; SET timezone = 'US/Eastern'") == ""
    for number, locale in enumerate(("en_US.UTF-8", "de_DE.utf8")):
        primary.sql(f"CREATE DATABASE d{number} TEMPLATE template0 LOCALE '{locale}'")
    assert primary.sql("SELECT 'a' < 'B' COLLATE \"en_US\"") == "t"


@pytest.mark.parametrize("lab", ["postgresql"], indirect=True)
def test_repeated_grant_restores_the_rights_of_that_database_only(primary: Guest) -> None:
    ann = user("ann", "x", "app", "other")
    primary.apply(databases=[database("app"), database("other")], users=[ann])
    for grant_id in "1", "2":
        for name in "app", "other":
            primary.sql(
                "DROP SCHEMA public CASCADE; CREATE SCHEMA public", "root", ROOT_PASSWORD, name
            )
        primary.apply(grant_ids={"ann": {"app": grant_id}})
        primary.sql("CREATE TABLE a (id int)", "ann", "x", "app")
        primary.rejection("CREATE TABLE a (id int)", "ann", "x", "other")


def test_branch_skips_a_deletion_that_ran_before_a_later_one(primary: Guest) -> None:
    first = tombstone("database", "app")
    primary.apply(tombstones=[first])
    primary.sql("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    primary.apply(tombstones=[tombstone("user", "ann")])
    branch = Guest(primary.lab, primary)
    branch.apply(databases=[database("app")], tombstones=[first])
    assert row_count(branch) == 1


def test_crashes_count_although_no_query_failed(primary: Guest) -> None:
    for _ in range(3):
        assert primary.call("observe")["fault"] == ""
        primary.shell(
            "pid=$(cat /run/database.pid); kill -KILL $pid;"
            " while ps -L -o state= -p $pid | grep -qv Z; do :; done"
        )
        assert primary.apply()["healthy"]
    assert "crashed" in primary.call("observe")["fault"]


def test_repeated_crashes_and_an_unwritable_volume_are_faults(primary: Guest) -> None:
    for _ in range(3):
        assert primary.call("observe")["fault"] == ""
        primary.shell("kill -KILL $(cat /run/database.pid)")
        until(lambda: not primary.call("observe")["healthy"], "the report of the crash")
        until(lambda: primary.call("observe")["healthy"], "the automatic restart")
    assert "crashed" in primary.call("observe")["fault"]
    assert primary.apply(restart_count=1)["fault"] == ""
    primary.shell("mount -o remount,abort /data")
    until(lambda: "rejects writes" in primary.call("observe")["fault"], "the failed write")
