"""The Spark engine, with a shell script in place of Spark, and its logs and configuration."""

from __future__ import annotations

import gzip
import json
import os
import queue
import ssl
import subprocess
from pathlib import Path
from typing import Any

import pytest
from botocore.utils import ContainerMetadataFetcher

from ringstack.image_builder import spark_files
from ringstack.services.managed_guests.agent import spark, spark_config, spark_logs
from ringstack.services.managed_guests.agent.engine import Machine
from ringstack.services.managed_guests.agent.spark_logs import Log
from ringstack.services.managed_guests.agent.spark_state import SparkObserved
from ringstack.services.spark.submit_parameters import DEFAULTS

KEY = {"access_key_id": "a", "secret_access_key": "s", "session_token": "t", "expires_s": 60}
DESIRED: dict[str, Any] = {
    "role": "single",
    "master_address": "",
    "worker_count": 0,
    "worker_number": 0,
    "secret": "secret",
    "entry_point": "s3://bucket/job.py",
    "main_class": "",
    "arguments": [],
    "settings": DEFAULTS,
    "credentials": KEY,
    "region": "us-east-1",
    "log_uri": "s3://bucket/run",
    "cancel": False,
}


class Guest:
    """A machine on which every command runs `script`, and uploads go to `objects`."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory, self.script = directory, "true"
        self.environments: list[dict[str, str]] = []
        self.objects: dict[str, bytes] = {}
        self.reports: queue.Queue[None] = queue.Queue()
        (directory / "ca.pem").write_text(ssl.DER_cert_to_PEM_cert(b"certificate"))
        monkeypatch.setattr(os, "chown", lambda *_: None)
        monkeypatch.setattr(spark, "POLL_INTERVAL_S", 0.01)
        monkeypatch.setattr(spark, "_start_as_job", self._start)
        monkeypatch.setattr(spark, "put_object", self._put)
        monkeypatch.setattr(spark.SparkEngine, "_kill_job_processes", lambda _: None)
        self.start_agent()

    def start_agent(self) -> None:
        ca_file = self.directory / "ca.pem"
        machine = Machine("id", None, "https://s3", ca_file, lambda: self.reports.put(None))
        self.engine = spark.SparkEngine(machine, self.directory / "spark")

    def _start(self, _command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        self.environments.append(options["env"])
        return subprocess.Popen(["/bin/sh", "-c", self.script], **options)

    def _put(self, _machine: Machine, _desired: object, uri: str, body: bytes) -> None:
        self.objects[uri] = gzip.decompress(body)

    def wait_for(self, phase: str) -> SparkObserved:
        while (observed := self.engine.observe())["phase"] != phase:
            self.reports.get(timeout=60)
        if phase == "finished":
            self.engine.stop()
        return observed


@pytest.fixture
def guest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Guest:
    return Guest(tmp_path, monkeypatch)


def test_job_runs_once_and_its_result_survives_a_restart(guest: Guest) -> None:
    guest.script = "echo out; echo err >&2; exit 3"
    guest.engine.apply(DESIRED)
    guest.engine.apply(DESIRED)
    result = guest.wait_for("finished")
    assert (result["exit_code"], result["failure"], result["logs_uploaded"]) == (3, "", True)
    assert result["stdout"] == {"offset": 0, "text": "out\n"}
    assert guest.objects["s3://bucket/run/SPARK_DRIVER/stderr.gz"] == b"err\n"
    guest.start_agent()
    guest.engine.apply(DESIRED)
    assert (guest.engine.observe(), len(guest.environments)) == (result, 1)


def test_running_job_gets_renewed_keys_and_is_not_restarted(guest: Guest) -> None:
    guest.script, engine = "exec sleep 600", guest.engine
    engine.apply(DESIRED)
    guest.wait_for("running")
    engine.apply(DESIRED | {"credentials": KEY | {"session_token": "renewed"}})
    uri = guest.environments[0]["AWS_CONTAINER_CREDENTIALS_FULL_URI"]
    key = ContainerMetadataFetcher().retrieve_full_uri(uri)
    assert (key["Token"], key["Expiration"]) == ("renewed", "1970-01-01T00:01:00Z")

    guest.start_agent()
    guest.engine.apply(DESIRED)
    assert "restarted" in guest.wait_for("finished")["failure"]
    guest.engine = engine
    engine.apply(DESIRED | {"cancel": True})
    assert (guest.wait_for("finished")["exit_code"], len(guest.environments)) == (143, 1)


def test_worker_without_a_master_can_be_cancelled(guest: Guest) -> None:
    guest.engine.apply(DESIRED | {"role": "worker"})
    assert guest.engine.observe()["phase"] == "waiting"
    guest.engine.apply(DESIRED | {"role": "worker", "cancel": True})
    assert (guest.wait_for("finished")["exit_code"], guest.environments) == (None, [])


def test_log_drops_its_middle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spark_logs, "PART_BYTES_MAX", 3)
    log = Log()
    for digit in b"0123456789":
        log.append(bytes([digit]))
    assert log.content() == b"012\n[4 bytes omitted]\n789"


@pytest.mark.parametrize("unit", [b"a", b"\x01", b"\0\xff", "é€😀".encode()])
def test_tail_is_bounded_and_has_exact_offsets(unit: bytes) -> None:
    log = Log()
    log.append(unit * 20_000 + "€".encode()[:2])
    tail = log.tail()
    assert 1000 < len(json.dumps(tail["text"])) <= spark_logs.TAIL_JSON_BYTES_MAX
    assert tail["offset"] + len(tail["text"].encode()) == log.size - 2


def test_log_follows_rotation_but_not_links_or_other_owners(tmp_path: Path) -> None:
    log, current, rotated = Log(), tmp_path / "stderr", tmp_path / "stderr--1"
    current.write_text("a")
    (tmp_path / "link").symlink_to(current)
    log.copy_files([current], os.getuid() + 1)
    log.copy_files([tmp_path / "link"], os.getuid())
    assert log.size == 0
    log.copy_files([current], os.getuid())
    current.write_text("ab")
    current.rename(rotated)
    current.write_text("c")
    log.copy_files([rotated, current], os.getuid())
    assert log.content() == b"abc"


def test_setting_cannot_add_another_setting() -> None:
    text = spark_config.properties_text({"spark.a": "\nb=\\😀"})
    assert text == r"spark.a=\u000ab\u003d\u005c\ud83d\ude00" + "\n"


def test_image_and_agent_agree_on_the_installation() -> None:
    assert (spark_files.HOME, spark_files.USER_ID) == (spark_config.HOME, spark_config.USER_ID)
