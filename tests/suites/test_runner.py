"""The suite runner as a real process, in a small Git repository."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.suites import records, runner
from tests.support import tool_install

pytestmark = pytest.mark.slow
FIRST, SECOND = "tests/api/test_sns.py", "tests/api/test_sqs.py"
BLOCK_WITH_DAEMON = """if os.path.exists("build/pipe"):
        os.system("setsid sleep 600 & echo $! > build/daemon")
        open("build/pipe").read()"""


class Repository:
    """A repository whose suite `queues` has two files."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.write(".gitignore", "build/\n__pycache__/\n")
        self.write(
            "pytest.ini", "[pytest]\nmarkers = long\naddopts = -p tests.support.plugins.long_plugin"
        )
        self.write_test(FIRST, "pass")
        self.write_test(SECOND, "pass")
        self.commit()

    def write(self, path: str, text: str) -> None:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def write_test(self, path: str, body: str) -> None:
        self.write(path, f"import os, pytest\n@pytest.mark.long\ndef test_it():\n    {body}\n")

    def commit(self) -> None:
        records.git(self.root, "init", "-q")
        records.git(self.root, "add", ".")
        records.git(self.root, "-c", "user.name=A", "-c", "user.email=a@b", "commit", "-qm", "c")

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        variables = {
            "PYTHONPATH": str(Path(__file__).parents[2]),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTEST_ADDOPTS": "-k nothing",  # The runner must not pass this on.
            "TMPDIR": str(self.root.parent),
        }
        command = [sys.executable, "-m", "tests.suites", "run", *arguments, "--jobs=1"]
        return subprocess.Popen(
            command, cwd=self.root, env=os.environ | variables, stdout=subprocess.PIPE, text=True
        )

    def run(self, *arguments: str) -> tuple[int, list[str]]:
        """Return the runner's exit code and the files that it started."""
        process = self.start(*arguments)
        lines = process.communicate(timeout=300)[0].splitlines()
        return process.returncode, [line.split()[-1] for line in lines if ": started " in line]

    def page(self) -> str:
        return (self.root / records.PAGE).read_text()

    def stale_reason(self) -> str | None:
        return records.stale_reason(self.root, "queues")


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    return Repository(tmp_path / "clone")


def test_pass_outlives_its_commit_until_an_input_changes(repository: Repository) -> None:
    assert repository.run("queues") == (0, [FIRST, SECOND])
    shutil.rmtree(repository.root / ".git")
    repository.write("ringstack/services/baremetal/unrelated.py", "")
    repository.commit()
    assert repository.stale_reason() is None
    assert repository.run("queues") == (0, [])
    repository.write("ringstack/services/queues/engine.py", "")
    repository.write("tests/support/harness.py", "")
    repository.write_test(FIRST, "os._exit(0)")
    repository.commit()
    assert str(repository.stale_reason()).endswith(
        ": ringstack/services/queues/, tests, test helpers"
    )
    assert repository.run("queues") == (1, [FIRST, SECOND])
    assert "The suite last passed on" in repository.page()


def test_skip_fails_until_a_rerun_that_the_page_shows(repository: Repository) -> None:
    repository.write_test(FIRST, "pytest.skip('no tofu')")
    repository.commit()
    assert repository.run("queues") == (1, [FIRST, SECOND])
    assert "`api/test_sns` **failed**" in repository.page()
    assert repository.run("queues") == (1, [])
    repository.write_test(FIRST, "pass")
    repository.commit()
    assert repository.run("queues", "--mode=failed") == (0, [FIRST])
    assert "| passed with reruns |" in repository.page()
    log = repository.root / runner.WORK / "api-test_sns.failed.log"
    assert "is missing. Skipped: no tofu" in log.read_text()
    repository.write_test(FIRST, "pytest.skip('no tofu')")  # Revert the fix.
    repository.commit()
    assert repository.stale_reason() == "last run passed with reruns"
    assert repository.run("queues") == (1, [FIRST])
    assert "last passed" not in repository.page()


def test_retry_on_the_same_code_is_not_a_pass(repository: Repository) -> None:
    (repository.root / SECOND).unlink()
    repository.write_test(FIRST, "assert os.path.exists('build/luck')")
    repository.commit()
    assert repository.run("queues") == (1, [FIRST])
    repository.write("build/luck", "")
    for mode in ("failed", "again"):
        assert repository.run("queues", f"--mode={mode}") == (1, [FIRST])
        assert repository.stale_reason() == "last run flaky"
        assert "failed and then passed on the same code" in repository.page()


def test_output_of_a_failed_run_belongs_to_the_owner_of_the_clone(repository: Repository) -> None:
    tool_install.require_root("change the owner of a clone")
    root = repository.root
    repository.write_test("tests/fuzz/test_other.py", "assert False")
    repository.commit()
    os.chown(root, 1234, 1234)
    assert repository.run("fuzz")[0] == 1
    paths = [root / "build", *root.glob("build/**/*"), *(root / records.RESULTS).iterdir()]
    assert {path.stat().st_uid for path in (*paths, root / records.PAGE)} == {1234}


def test_uncommitted_code_is_never_published(repository: Repository) -> None:
    repository.write_test(FIRST, "open('pyproject.toml', 'w').close()")
    repository.commit()
    assert repository.run("queues") == (1, [FIRST, SECOND])  # The tree changes during this run.
    assert repository.run("queues") == (0, [FIRST, SECOND])
    assert repository.run("queues") == (0, [])
    assert repository.stale_reason() == "never run"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_interrupted_run_ends_its_daemons_and_resumes(repository: Repository, number: int) -> None:
    repository.write_test(SECOND, BLOCK_WITH_DAEMON)
    repository.write_test("tests/fuzz/test_other.py", "pass")
    repository.commit()
    pipe = repository.root / "build/pipe"
    pipe.parent.mkdir()
    os.mkfifo(pipe)
    with repository.start("queues") as process, pipe.open("w"):
        daemon = psutil.Process(int(pipe.with_name("daemon").read_text()))
        assert repository.run("fuzz")[0] == 0  # A second runner leaves the first one alone.
        assert daemon.is_running()
        process.send_signal(number)
        process.communicate(timeout=300)
        assert number == signal.SIGKILL or not daemon.is_running()
        assert repository.stale_reason() == "last run incomplete"
        pipe.unlink()
        assert repository.run("queues") == (0, [SECOND])
    assert not daemon.is_running()
    assert repository.page().count("| passed |") == 2
