"""The settings, names and collations that each engine accepts."""

from __future__ import annotations

import pytest

from ringstack.services.database import datastores
from ringstack.services.database.datastores import MARIADB, POSTGRESQL, Datastore
from ringstack.services.managed_guests.agent import mariadb, postgresql


@pytest.mark.parametrize(
    ("datastore", "name", "value"),
    [
        (POSTGRESQL, "archive_command", "true"),
        (POSTGRESQL, "shared_preload_libraries", "x"),
        (POSTGRESQL, "fsync", False),
        (POSTGRESQL, "max_connections", True),
        (POSTGRESQL, "max_connections", "100"),
        (POSTGRESQL, "max_connections", 1),
        (POSTGRESQL, "random_page_cost", float("nan")),
        (POSTGRESQL, "default_transaction_isolation", "serializable\n"),
        (MARIADB, "init_file", "/x"),
        (MARIADB, "read_only", 0),
        (MARIADB, "autocommit", 2),
        (MARIADB, "sql_mode", "ANSI\nplugin_load=x"),
    ],
)
def test_invalid_settings_are_rejected(datastore: Datastore, name: str, value: object) -> None:
    with pytest.raises(ValueError, match=name):
        datastores.check_setting(datastore, name, value)


def test_restart_flags_match_the_agent() -> None:
    for datastore, names in (
        (POSTGRESQL, postgresql.RESTART_SETTINGS),
        (MARIADB, mariadb.RESTART_SETTINGS),
    ):
        parameters = datastore.parameters
        assert {name for name in parameters if parameters[name].restart_required} == set(names)


@pytest.mark.parametrize("name", ["", "a'b", "a\n", " a", "x" * 65, "MySQL", "#mysql50#mysql"])
def test_invalid_database_names_are_rejected(name: str) -> None:
    with pytest.raises(ValueError):
        datastores.check_database_name(MARIADB, name)


@pytest.mark.parametrize(
    ("datastore", "name", "host"),
    [
        (POSTGRESQL, "pg_monitor", "%"),
        (POSTGRESQL, "ann", "10.0.0.1"),
        (MARIADB, "root", "10.%"),
        (MARIADB, "ann", "localhost"),
    ],
)
def test_invalid_users_are_rejected(datastore: Datastore, name: str, host: str) -> None:
    with pytest.raises(ValueError):
        datastores.check_user(datastore, name, host)


def test_collations_have_defaults() -> None:
    assert datastores.check_collation(POSTGRESQL, "utf8", "utf8_general_ci") == ("UTF8", "C.UTF-8")
    assert datastores.check_collation(MARIADB, "", "latin1_bin") == ("latin1", "latin1_bin")
    with pytest.raises(ValueError, match="collation"):
        datastores.check_collation(MARIADB, "utf8", "latin1_bin")
