"""One cloud with every service goes through an installation's life.

See docs/internals/life-cycle-test.md.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from bench.peers.s3 import MinioPeer
from ringstack.machine.privileges import find_system_tools
from tests.lifecycle.encryption_checks import wiretap
from tests.lifecycle.lab import prepare_engine, prepare_machines, running_lab
from tests.lifecycle.node import Node, clone_previous_release
from tests.lifecycle.scenario import Scenario
from tests.lifecycle.workloads.managed_guests import run_spark_job
from tests.support import tool_install
from tests.support.releases import ROOT

# Every workload is verified after each of these stages.
STAGES = (
    Scenario.upgrade,
    Scenario.restore_single_node,
    Scenario.reboot_and_grow,
    Scenario.enable_high_availability,
    Scenario.lose_first_node,
    Scenario.replace_first_node,
    Scenario.restore_cluster_and_add_project,
    Scenario.lose_all_machines,
)


def run_life_cycle(
    node_type: type[Node], logs: Path, capsys: pytest.CaptureFixture[str], *, is_thorough: bool
) -> None:
    """Run all stages, and print their progress. A thorough run ends with a Spark job."""
    assert os.geteuid() == 0, "The machines are containers, which need root: use sudo."
    started_s = time.monotonic()

    def report(text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - started_s), 60)
        with capsys.disabled():
            print(f"\n{minutes:3}:{seconds:02}  {text}", end="", flush=True)

    report(f"build the releases and the images; logs go to {logs}")
    find_system_tools()
    tool_install.program(MinioPeer.program, MinioPeer.package)
    base = prepare_machines()
    for source in (clone_previous_release(), ROOT):
        prepare_engine(source, "postgresql")
    if is_thorough:
        prepare_engine(ROOT, "spark")
    releases = node_type.build_previous_release(), node_type.build(ROOT, logs)

    with running_lab(node_type, base, logs) as lab, wiretap(logs / "wiretap") as check_wire:
        scenario = Scenario(lab, *releases, is_thorough=is_thorough)
        report("install the previous release with HTTPS, and create resources in every service")
        scenario.install_previous_release()
        for number, stage in enumerate(STAGES, 1):
            report(f"[{number}/{len(STAGES)}] {stage.__name__.replace('_', ' ')}")
            stage(scenario)
            report("      verify every service")
            scenario.verify()
            check_wire()
        if is_thorough:
            report("run a Spark job")
            run_spark_job(scenario.tenants[0])
        report("check consistency")
        scenario.check_consistency()
