"""Tests of SQS on a real cloud: kombu's integration suite, a Celery worker and the AWS CLI."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support import figures, load_clock, tool_install
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
TOOLS_DIR = Path("/var/tmp/ringstack-tests-celery")
KOMBU_VERSION = "5.7.0"
PACKAGES = (
    *("celery==5.7.0", f"kombu[sqs]=={KOMBU_VERSION}"),
    *("pytest==9.1.1", "pytest-rerunfailures==16.7"),
)
# This test expects the 404 of the emulator GoAws for a repeated deletion. SQS returns 200.
EMULATOR_TEST = "test_ack_invalid_receipt_with_backoff"
TASK_COUNT = 1000
TIMEOUT_S = 180
CELERY_APP = """
import os
from celery import Celery

endpoint = os.environ["AWS_ENDPOINT_URL"].removeprefix("http://")
app = Celery(broker=f"sqs://{endpoint}")
app.conf.task_acks_late = True
app.conf.broker_transport_options = {
    "is_secure": False, "visibility_timeout": 10, "polling_interval": 0.01
}

@app.task(name="record")
def record(number):
    with open("finished", "a") as file:
        file.write(f"{number}\\n")
"""


@pytest.fixture(scope="module")
def tools() -> Path:
    """The directory with Celery's executables."""
    return tool_install.environment(TOOLS_DIR / "tools", *PACKAGES)


def download_kombu(tools: Path) -> Path:
    """Download kombu's sources, which contain its tests, and return their directory."""
    source_dir = TOOLS_DIR / f"kombu-{KOMBU_VERSION}"
    if not source_dir.exists():
        with tool_install.install_lock():
            sources = ("--no-deps", "--no-binary", "kombu", f"kombu=={KOMBU_VERSION}")
            tool_install.run(tools / "pip", "download", "--quiet", *sources, "--dest", TOOLS_DIR)
            tool_install.run("tar", "-xzf", f"{source_dir}.tar.gz", "-C", TOOLS_DIR)
    return source_dir


def test_kombu_integration_suite_passes(cloud: RunningCloud, tools: Path) -> None:
    token = json.loads(cloud.run("openstack", "token", "issue", "-f", "json").stdout)
    key = json.dumps({"access": "TestUsername", "secret": "TestPassword"})  # The suite's own key.
    cloud.run(
        *("openstack", "credential", "create", "--type", "ec2"),
        *("--project", token["project_id"], token["user_id"], key),
    )
    endpoint = urlsplit(cloud.env["AWS_ENDPOINT_URL"])
    result = cloud.run(
        *("env", f"SQS_HOST={endpoint.hostname}", f"SQS_PORT={endpoint.port}"),
        *(tools / "python", "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"),
        *("--disable-warnings", "-k", f"not {EMULATOR_TEST}", "t/integration/test_sqs.py"),
        cwd=download_kombu(tools),
    )
    figures.check_summary("kombu, SQS", result.stdout)


@contextmanager
def celery_worker(cloud: RunningCloud, tools: Path, directory: Path) -> Iterator[None]:
    """Run a worker during the block, and then kill all its processes."""
    command = [tools / "celery", "--app", "tasks", "worker", "--concurrency", "2"]
    with (directory / "worker.log").open("a") as log:
        worker = subprocess.Popen(
            command, cwd=directory, env=cloud.env, stdout=log, stderr=log, start_new_session=True
        )
    try:
        yield
    finally:
        os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


def test_celery_finishes_all_tasks_although_its_worker_is_killed(
    cloud: RunningCloud, tools: Path, tmp_path: Path
) -> None:
    (tmp_path / "tasks.py").write_text(CELERY_APP)
    (tmp_path / "finished").touch()

    def finished() -> set[int]:
        return set(map(int, (tmp_path / "finished").read_text().split()))

    def wait_for(count: int) -> None:
        deadline_s = load_clock.now_s() + TIMEOUT_S
        while len(finished()) < count:
            assert load_clock.now_s() < deadline_s, (tmp_path / "worker.log").read_text()[-3000:]
            threading.Event().wait(0.02)

    submit = f"import tasks; [tasks.record.delay(number) for number in range({TASK_COUNT})]"
    cloud.run(tools / "python", "-c", submit, cwd=tmp_path)
    with celery_worker(cloud, tools, tmp_path):
        wait_for(TASK_COUNT // 3)
    assert len(finished()) < TASK_COUNT
    with celery_worker(cloud, tools, tmp_path):
        wait_for(TASK_COUNT)
    assert finished() == set(range(TASK_COUNT))


def test_iam_user_sends_only_to_the_queue_that_its_policy_names(
    cloud: RunningCloud, tmp_path: Path
) -> None:
    # Version 1 of the AWS CLI ignores AWS_ENDPOINT_URL for SQS.
    command = ("aws", "--endpoint-url", cloud.env["AWS_ENDPOINT_URL"])

    def aws(*arguments: str) -> dict:
        return json.loads(cloud.run(*command, *arguments).stdout or "{}")

    urls = [aws("sqs", "create-queue", "--queue-name", name)["QueueUrl"] for name in ("in", "out")]
    statement = {"Effect": "Allow", "Action": "sqs:SendMessage", "Resource": "arn:aws:sqs:*:*:in"}
    aws("iam", "create-user", "--user-name", "sender")
    aws(
        *("iam", "put-user-policy", "--user-name", "sender", "--policy-name", "send"),
        *("--policy-document", json.dumps({"Version": "2012-10-17", "Statement": statement})),
    )
    key = aws("iam", "create-access-key", "--user-name", "sender")["AccessKey"]
    body = "\u00e9" * 2**19  # The largest message.
    (tmp_path / "body").write_text(body)
    allowed, denied = (
        cloud.run(
            *("env", f"AWS_ACCESS_KEY_ID={key['AccessKeyId']}", "AWS_CLI_FILE_ENCODING=utf-8"),
            *(f"AWS_SECRET_ACCESS_KEY={key['SecretAccessKey']}", *command, "sqs", "send-message"),
            *("--queue-url", url, "--message-body", f"file://{tmp_path}/body"),
            check=False,
        )
        for url in urls
    )
    assert allowed.returncode == 0, allowed.stderr
    assert "(AccessDenied)" in denied.stderr
    assert aws("sqs", "receive-message", "--queue-url", urls[0])["Messages"][0]["Body"] == body
