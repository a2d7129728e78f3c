"""Machines fail under OpenStack and S3 load. With `test_guest.py`, there are 20 faults."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest

from tests.ha import roles
from tests.ha.fault_run import FAULTS, FaultRun
from tests.ha.load import IGNORE_SDK_WARNINGS, create_load_resources
from tests.support.labs.ha_lab import HaLab

pytestmark = [pytest.mark.slow, pytest.mark.long, IGNORE_SDK_WARNINGS]
VICTIMS = {"nodes": ("n0", "n1", "n2"), "roles": ("database", "primary", "database")}


@pytest.mark.parametrize("victims", VICTIMS)
def test_cloud_survives_each_fault(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], victims: str
) -> None:
    """Each node in turn, or the node with each role, is killed, frozen and cut off."""
    roles.install_packages()
    with HaLab(tmp_path, hosts="fake") as lab:
        create_load_resources(lab)
        lab.nodes[0].command("ha", "enable")
        run = FaultRun(lab)
        with run.reported(capsys):
            for victim, kind in itertools.product(VICTIMS[victims], FAULTS):
                with run.fault(kind, roles.holder(lab, victim)):
                    pass
