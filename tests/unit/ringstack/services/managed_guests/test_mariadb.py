"""The limit on the size of MariaDB's binary log."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from ringstack.services.managed_guests.agent.mariadb import enforce_log_limit


@pytest.mark.parametrize(
    ("sizes", "is_over_limit"),
    [
        ([], False),
        ([40, 40, 40, 40], False),
        ([500, 40, 10], False),
        ([40, 40, 40, 40, 10], True),
        ([40, 500, 500], True),
    ],
)
def test_replicas_are_disconnected_and_the_excess_is_purged(
    tmp_path: Path, sizes: list[int], is_over_limit: bool
) -> None:
    for name in "binlog.index", "binlog.1000000.idx", "relay.1000000":
        (tmp_path / name).write_bytes(bytes(1000))
    for number, size in enumerate(sizes, 999999):
        (tmp_path / f"binlog.{number}").write_bytes(bytes(size))
    client = Mock()
    enforce_log_limit(client, tmp_path, 100)
    statements = [call.args[0] for call in client.query.call_args_list]
    if not is_over_limit:
        assert statements == []
    else:
        assert statements[0] == "KILL CONNECTION USER 'ringstack_replication'@'%'"
        assert statements[-1] == "SET GLOBAL max_binlog_total_size = 100"
