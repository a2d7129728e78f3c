"""Tests of policies and shared settings as rows, with two data directories and one database."""

from __future__ import annotations

import asyncio
import datetime as dt
import shutil
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from core.errors import Refused, Unavailable
from core.format_record import write_formats
from core.installation import Config, Installation, Secrets
from core.shared_format import FormatState
from core.sql.database import Connection, Database
from core.sql.schema_upgrade import migrate
from ringstack.apid.operate.shared_settings_checks import check_shared_settings
from ringstack.cli.cloud.apply_settings import resolve
from ringstack.cli.cloud.shared_settings import share_password
from ringstack.machine.desired_config import desired_config
from ringstack.machine.self_signed import ensure_certificate
from ringstack.noded.cluster_state import documents
from ringstack.noded.cluster_state.migrations import SCHEMA
from ringstack.noded.cluster_state.settings import state
from ringstack.noded.cluster_state.settings.items import CERTIFICATE
from ringstack.noded.cluster_state.settings.rows import Rows
from ringstack.noded.cluster_state.settings.sync import DatabaseRows, seed
from ringstack.noded.cluster_state.settings.synchronizer import Synchronizer
from ringstack.noded.cluster_state.settings.validation import check_file
from ringstack.settings.file import SettingsFile
from ringstack.settings.schema import Values
from ringstack.settings.shared import refresh_file

POLICY, DENY, ALLOW = "policy/network.yaml", 'create_network: "!"\n', 'create_network: "@"\n'
SECRETS = Secrets(b"k" * 32, b"t" * 32, "A", "S", "admin:admin", "first-password", "AUTH_a")
MAIL = {"smtp.host": "mail", "smtp.sender": "a@b.example", "smtp.user": "u"}


class Node(Installation):
    """A data directory with the steps of its commands and daemons."""

    def __init__(self, data: Path, database: Database, runner: asyncio.Runner) -> None:
        super().__init__(data)
        self.policy.mkdir(parents=True)
        config = Config("id", "127.0.0.1", 1, 2, "r", (), 1, data.name, has_settings_file=True)
        self.write(config, SECRETS)
        self.settings_file.touch(0o600)
        self.database, self.runner = database, runner
        self.synchronizer = Synchronizer(self, DatabaseRows(self, database))

    def put(self, name: str, text: str) -> None:
        (self.data / name).write_text(text)

    def get(self, name: str) -> str | None:
        return (self.data / name).read_text() if (self.data / name).exists() else None

    def edit_settings(self, values: Values) -> None:
        file = SettingsFile(self.settings_file)
        file.update(values)
        file.save()

    def up(self, values: Values | None = None) -> None:
        """Edit `ringstack.toml`, and hand its shared settings to the daemon as `up` does."""
        self.edit_settings(values or {})
        desired = resolve(self, {})
        assert desired.shared is not None
        desired.shared.propose(desired_config(desired), desired.file)

    def transaction(self, work: Callable[[Connection], Awaitable[object]]) -> object:
        async def run() -> object:
            async with self.database.write() as db:
                return await work(db)

        return self.runner.run(run())

    def copies(self) -> list[str]:
        return sorted(path.read_text() for path in state.copies_directory(self).glob("*"))

    def doctor(self) -> str:
        return "\n".join(finding.text for finding in check_shared_settings(self))


def settle(*nodes: Node) -> None:
    for node in nodes:
        node.runner.run(node.synchronizer.run_once())
        node.runner.run(node.synchronizer.run_once())


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Node, Node]]:
    """A seeded primary node with one policy file, and a node that has not synchronized yet."""
    monkeypatch.setattr(state, "is_sharing", lambda _: True)
    monkeypatch.setattr("ringstack.apid.operate.shared_settings_checks.is_sharing", lambda _: True)
    monkeypatch.setattr("os.fsync", lambda _: None)
    database = Database(f"sqlite:///{tmp_path}/cloud.db")
    with asyncio.Runner() as runner:
        runner.run(migrate(database, SCHEMA))
        first, second = (Node(tmp_path / name, database, runner) for name in ("first", "second"))
        first.put(POLICY, DENY)
        runner.run(seed(first, database))
        yield first, second
        runner.run(database.close())


def test_the_primary_node_wins_at_activation(nodes: tuple[Node, Node]) -> None:
    first, second = nodes
    second.put(POLICY, ALLOW)
    second.put("policy/image.yaml", "{}")
    second.edit_settings({"public_url": "http://Second.example:80/"})
    second.write_config(desired_config(resolve(second, {})))
    settle(second)
    second.up()  # The file still has the old value, which is not an edit.
    settle(second, first)
    for node in nodes:
        assert (node.get(POLICY), node.get("policy/image.yaml")) == (DENY, None)
        assert node.config().public_url == ""
    assert second.copies() == ['"http://second.example"', ALLOW, "{}"]
    assert second.doctor().count("replaced this node's") == 3


def test_edits_and_deletions_spread_and_the_loser_of_a_race_keeps_a_copy(
    nodes: tuple[Node, Node],
) -> None:
    first, second = nodes
    settle(second)
    second.put(POLICY, ALLOW)
    first.put(POLICY, "{}")
    settle(second, first)
    assert (first.get(POLICY), first.copies(), second.copies()) == (ALLOW, ["{}"], [])
    (first.data / POLICY).unlink()
    settle(first, second)
    assert second.get(POLICY) is None


@pytest.mark.parametrize("accident", ["deleted", "emptied", "restored"])
def test_a_damaged_policy_directory_changes_nothing(
    nodes: tuple[Node, Node], tmp_path: Path, accident: str
) -> None:
    first, second = nodes
    shutil.copytree(first.policy, tmp_path / "old")
    first.put(POLICY, ALLOW)
    settle(first)
    shutil.rmtree(first.policy)
    if accident == "emptied":
        first.policy.mkdir()
    elif accident == "restored":
        shutil.copytree(tmp_path / "old", first.policy)
    settle(first, second)
    assert first.get(POLICY) == second.get(POLICY) == ALLOW


def test_invalid_files_and_hostile_names_stay_where_they_are(
    nodes: tuple[Node, Node], tmp_path: Path
) -> None:
    first, second = nodes
    first.put(POLICY, "create_network: role:a and")
    first.put("federation.yaml", "providers: 3")
    names = ("policy/../../x.yaml", str(tmp_path / "x.yaml"), "secrets.json", "settings/database")
    rows = Rows(SECRETS.cluster_key)
    first.transaction(lambda db: rows.write(db, dict.fromkeys(names, b'"x"'), {}))
    settle(first, second)
    assert (second.get(POLICY), second.get("federation.yaml")) == (DENY, None)
    assert first.doctor().count("is invalid") == 2
    assert second.doctor().count("does not know") == len(names)
    assert not (tmp_path / "x.yaml").exists()
    assert (second.secrets(), second.config().database) == (SECRETS, "")


def test_settings_spread_encrypted_and_a_stale_file_reverts_nothing(
    nodes: tuple[Node, Node],
) -> None:
    first, second = nodes
    settle(second)
    first.up(MAIL | {"smtp.password": "planted-secret", "log.level": "debug"})
    share_password(first, "planted-password")
    settle(first, second)
    second.up({"smtp.port": 2525})
    settle(second, first)
    first.up()
    settle(first, second)
    for node in nodes:
        assert (node.config().smtp.password, node.config().smtp.port) == ("planted-secret", 2525)
        assert node.secrets().key == "planted-password"
    assert second.config().log.level == "info"
    assert "planted" not in repr(first.transaction(lambda db: documents.read_all(db, "")))

    second.settings_file.chmod(0o644)
    second.edit_settings({"smtp.user": "awaits-up"})
    refresh_file(second)
    expected = MAIL | {"smtp.port": 2525, "smtp.user": "awaits-up"}
    assert SettingsFile(second.settings_file).values == expected
    second.up({"smtp.port": None})
    settle(second, first)
    smtp = msgspec.structs.replace(second.config().smtp, user="awaits-up", port=0)
    assert first.config().smtp == smtp


def test_a_change_without_the_database_is_pending_and_cannot_revert_a_newer_one(
    nodes: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = nodes
    settle(second)
    second.up({"shard_rows": 5})
    second.put(POLICY, ALLOW)

    def fail(**_options: bool) -> None:
        raise Unavailable("NoDatabase", "the database is unavailable")

    with monkeypatch.context() as outage:
        outage.setattr(second.database, "read", fail)
        settle(second)
    assert f"do not have it yet: {POLICY}, shard_rows" in second.doctor()
    first.up({"shard_rows": 7})
    settle(first, second, first)
    assert first.config().shard_rows == second.config().shard_rows == 7
    assert (first.get(POLICY), second.copies()) == (ALLOW, ["5"])


def test_the_shared_certificate_needs_its_own_key(tmp_path: Path) -> None:
    for name in "ab":
        paths = tmp_path / f"{name}.crt", tmp_path / f"{name}.key"
        ensure_certificate(*paths, ["cloud.example"], dt.datetime.now(dt.UTC))
    certificate = (tmp_path / "a.crt").read_bytes()
    check_file(CERTIFICATE, certificate + (tmp_path / "a.key").read_bytes())
    for key in (b"", (tmp_path / "b.key").read_bytes()):
        with pytest.raises(Refused):
            check_file(CERTIFICATE, certificate + key)


def test_row_is_applied_only_after_an_acknowledged_write(
    nodes: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = nodes
    settle(second)
    first.put(POLICY, ALLOW)
    settle(first)
    with monkeypatch.context() as patch:
        patch.setattr(second.database, "write", Mock(side_effect=Unavailable("CutOff", "")))
        settle(second)
    assert second.get(POLICY) == DENY
    settle(second)
    assert second.get(POLICY) == ALLOW


def test_https_of_one_node_spreads_once_every_node_is_upgraded(nodes: tuple[Node, Node]) -> None:
    """The rows were seeded by a release that did not share `tls`."""
    first, second = nodes
    second.edit_settings({"tls": True})
    second.write_config(desired_config(resolve(second, {})))
    settle(second, first)
    assert [bool(node.config().certificate) for node in nodes] == [False, True]
    for node in nodes:
        write_formats(node, FormatState(active=6, promised=6))
    settle(first, second, first)
    first.up()
    settle(first, second)
    assert [bool(node.config().certificate) for node in nodes] == [True, True]


def test_activation_does_not_end_the_encryption_on_a_node(nodes: tuple[Node, Node]) -> None:
    first, second = nodes
    second.write_config(msgspec.structs.replace(second.config(), encrypt_objects=True))
    settle(second, first)
    assert [node.config().encrypt_objects for node in nodes] == [False, True]
    assert "keeps its own value of encrypt_objects" in second.doctor()
