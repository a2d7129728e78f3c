"""A real guest and a rebalance outlast `ha enable` and the failure of the other machines."""

from __future__ import annotations

import base64
import random
import re
from pathlib import Path

import pytest

from ring.store import RingStore
from tests.ha import roles
from tests.ha.fault_run import FaultRun
from tests.ha.load import BUCKET, IGNORE_SDK_WARNINGS, SERVERS, create_load_resources, s3_client
from tests.support.labs.ha_lab import Api, HaLab, Machine, until

pytestmark = [pytest.mark.slow, pytest.mark.long, IGNORE_SDK_WARNINGS]
# Each round appends its number to a file, and then compares the file on disk with all numbers.
WRITER = """#!/bin/sh
n=0
while :; do
  n=$((n + 1))
  echo $n >>/root/numbers && sync && echo 3 >/proc/sys/vm/drop_caches
  if seq $n | cmp -s - /root/numbers; then echo "verified $n"; else echo "MISMATCH $n"; fi
  sleep 3
done >/dev/console 2>&1 &
"""
BALLAST_COUNT, BALLAST_BYTES = 200, 1 << 20


class Guest:
    """A server that continuously writes to its disk and reads the data back."""

    def __init__(self, api: Api, host: Machine) -> None:
        self._api, self._host = api.at(host), host
        services = f"/compute/v2.1/os-services?host={host.name}"
        until(lambda: api.call("GET", services)["services"], "the compute agent")
        server = {
            "name": "writer",
            "imageRef": api.id_of("/image/v2/images", "guest"),
            "flavorRef": api.id_of("/compute/v2.1/flavors", "tiny"),
            "networks": [{"uuid": api.id_of("/network/v2.0/networks", "private")}],
            "user_data": base64.b64encode(WRITER.encode()).decode(),
            "config_drive": True,
            "host": host.name,
        }
        self._path = f"{SERVERS}/{api.call('POST', SERVERS, {'server': server})['server']['id']}"
        until(lambda: self._status(api) == "ACTIVE", "the server", 180)
        until(lambda: self._rounds(api), "the guest's first write", 180)
        self._pids = host.pids_of("qemu-system")
        assert self._pids

    def _status(self, api: Api) -> str:
        return api.call("GET", self._path)["server"]["status"]

    def _rounds(self, api: Api) -> int:
        log = api.call("POST", f"{self._path}/action", {"os-getConsoleOutput": {}})["output"]
        assert "MISMATCH" not in log
        assert "I/O error" not in log
        return max(map(int, re.findall(r"verified (\d+)", log)), default=0)

    def check_still_writing(self) -> None:
        """Assert that the guest has not restarted, and wait for two more verified writes."""
        before = self._rounds(self._api)
        until(lambda: self._rounds(self._api) >= before + 2, "the guest's writes", 120)
        assert self._host.pids_of("qemu-system") == self._pids
        assert self._status(self._api) == "ACTIVE"


def ballast(number: int) -> bytes:
    return random.Random(number).randbytes(BALLAST_BYTES)


def start_slow_rebalance(lab: HaLab, machine: Machine) -> Path:
    """Add a device to a machine, throttle the rebalance, and return the device's directory."""
    s3 = s3_client(lab, machine)
    for number in range(BALLAST_COUNT):
        s3.put_object(Bucket=BUCKET, Key=f"ballast-{number}", Body=ballast(number))
    device = machine.directory / "added"
    device.mkdir()
    machine.command("ring", "throttle", "1")
    machine.command("ring", "add", "--path", str(device), "--zone", str(machine.zone))
    machine.command("ring", "apply", "--detach")
    until(lambda: any(device.glob("log/*.seg")), "the start of the rebalance")
    return device


def test_guest_and_rebalance_outlast_failures(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    roles.install_packages()
    with HaLab(tmp_path, hosts="real") as lab:
        first, second, host = lab.nodes
        create_load_resources(lab)
        guest = Guest(first.api(), host)
        first.command("ha", "enable")
        guest.check_still_writing()

        run = FaultRun(lab)
        with run.reported(capsys):
            device = start_slow_rebalance(lab, second)
            assert roles.holder(lab, "primary") is first
            with run.fault("kill", first):
                guest.check_still_writing()
                assert RingStore(first.installation.ring).goal() is not None
                second.command("ring", "throttle", "0")
                second.command("ring", "follow")
                assert not host.json("ring", "status")["moving"]
            assert sum(path.stat().st_size for path in device.glob("log/*.seg")) > 50 << 20

            with run.fault("cut off", second):
                guest.check_still_writing()
        guest.check_still_writing()
        s3 = s3_client(lab, first)
        for number in range(BALLAST_COUNT):
            body = s3.get_object(Bucket=BUCKET, Key=f"ballast-{number}")["Body"].read()
            assert body == ballast(number)
