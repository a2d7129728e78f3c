"""Source trees of other releases: the previous one from git, and an invented next one."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from core.data_format import SHARED_FORMAT_MAX
from imaged.migrations import HEAD

ROOT = Path(__file__).parents[2]
PREVIOUS_REVISION = "1bb6b835a905"  # The last commit whose nodes advertise no formats.
PREVIOUS_RELEASE = "f65f5079"  # The start of the life-cycle test. It has shared format 5.
NEXT_FORMAT = SHARED_FORMAT_MAX + 1
NEXT_HEAD = f"{int(HEAD) + 1:04}"
NEXT_MIGRATION = f"""
import sqlalchemy as sa
from alembic import op

revision, down_revision = "{NEXT_HEAD}", "{HEAD}"


def upgrade():
    op.add_column("image_image", sa.Column("added", sa.Integer()))
"""


def export_previous_release(
    directory: Path, revision: str = PREVIOUS_REVISION, omitted: Sequence[str] = ("tests", "docs")
) -> Path:
    """Export the previous release into an empty directory, or skip the test without git history."""
    command = ["git", "-C", str(ROOT), "archive", revision, "--", ".", *(f":!{n}" for n in omitted)]
    export = subprocess.run(command, capture_output=True, check=False)
    if export.returncode:
        pytest.skip(f"cannot export {revision}: {export.stderr.decode()}")
    subprocess.run(["tar", "-x", "-C", directory], input=export.stdout, check=True)
    if not (directory / "ringstack").exists():
        # Without this entry point, the installed command would run the code of this tree.
        (directory / "ringstack/cli").mkdir(parents=True)
        (directory / "ringstack/__init__.py").touch()
        entry_point = "from cli.main import main\nif __name__ == '__main__':\n    main()\n"
        (directory / "ringstack/cli/main.py").write_text(entry_point)
    return directory


def create_next_release(directory: Path) -> Path:
    """Copy the packages that a release with a new shared format and a migration would change."""
    for package in ("core", "imaged"):
        shutil.copytree(ROOT / package, directory / package)
    migrations = directory / "imaged" / "migrations"
    _set_constant(directory / "core" / "data_format.py", "SHARED_FORMAT_MAX", NEXT_FORMAT)
    _set_constant(migrations / "__init__.py", "HEAD", NEXT_HEAD)
    (migrations / "versions" / f"{NEXT_HEAD}_added_column.py").write_text(NEXT_MIGRATION)
    return directory


def running_from(source: Path) -> tuple[str, ...]:
    """Return the prefix for commands and daemons that import `source` before this tree."""
    return ("env", f"PYTHONPATH={source}")


def _set_constant(path: Path, name: str, value: object) -> None:
    text, count = re.subn(rf"(?m)^{name} = .*$", f"{name} = {value!r}", path.read_text())
    assert count == 1
    path.write_text(text)
