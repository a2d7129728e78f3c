"""Detection of PostgreSQL in the layouts of several distributions."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringstack.noded.database_cluster import packages


@pytest.mark.parametrize("directory", ["lib/postgresql/17/bin", "pgsql-17/bin", "bin"])
def test_postgresql_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str
) -> None:
    monkeypatch.setattr(packages, "SYSTEM_PREFIX", tmp_path)
    monkeypatch.setattr(packages, "PATH", str(tmp_path / "bin"))
    assert packages.postgresql_versions() == []
    initdb = tmp_path / directory / "initdb"
    initdb.parent.mkdir(parents=True)
    initdb.write_text("#!/bin/sh\necho 'initdb (PostgreSQL) 17.5'\n")
    initdb.chmod(0o755)
    assert packages.postgresql_versions() == [17]
    assert packages.postgresql_programs(17) == initdb.parent
