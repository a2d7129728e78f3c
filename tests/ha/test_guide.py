"""The commands of docs/operations/high-availability.md, run as written on four machines."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from ringstack.machine.locate_data_dir import environment_for
from sim.chaos.network import ip
from tests.ha import roles
from tests.support.doc_page import BLOCK, DOCS
from tests.support.labs.ha_lab import COMMAND_TIMEOUT_S, HaLab, Machine, until
from tests.support.running_cloud import BIN

pytestmark = [pytest.mark.slow, pytest.mark.long]
NAMES = ("alpha", "beta", "gamma", "delta")
HAS_DATA = """
eval "$(ringstack env)"
test "$(openstack object save --file - kept word)" = content
openstack network show kept
openstack volume show kept
"""


class Operator:
    """A runner of the guide's examples, which copies each join token to the next machine."""

    def __init__(self, lab: HaLab) -> None:
        text = (DOCS / "operations" / "high-availability.md").read_text()
        sections = (section.partition("\n") for section in text.split("\n## "))
        self.unused = {
            title: blocks for title, _, body in sections if (blocks := BLOCK.findall(body))
        }
        self.machines = {name: lab.add_machine() for name in NAMES}
        self._token = ""
        self._programs = lab.root / "bin"
        self._programs.mkdir()
        (self._programs / "sudo").write_text('#!/bin/sh\nexec "$@"\n')  # The lab runs as root.
        (self._programs / "sudo").chmod(0o755)
        for name, machine in self.machines.items():
            machine.name = name
            (machine.directory / "disk").mkdir()
            namespace = lab.network.namespace(machine.number)
            ip(f"-n {namespace} addr add 10.0.0.{machine.number + 1}/24 dev eth0")
        ip(f"-n {lab.network.hub} addr add 10.0.0.254/24 dev br0")

    def follow(self, title: str) -> None:
        """Run each example of a section on the machines that its first line names."""
        for block in self.unused.pop(title):
            for name in block.partition("\n")[0].removeprefix("# On ").split(", "):
                self.run(self.machines[name], block)

    def run(self, machine: Machine, script: str) -> str:
        """Run a shell script on a machine, assert that it succeeds and return its output."""
        result = subprocess.run(
            machine.network.command(machine.number, "bash", "-euo", "pipefail", "-c", script),
            env={
                **environment_for(machine.installation.data),
                "HOME": os.environ["HOME"],  # The guest image is in its cache.
                "PATH": f"{self._programs}:{BIN}:{os.environ['PATH']}",
                "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
                "TOKEN": self._token,
                "DISKS": str(machine.directory / "disk"),
            },
            cwd=machine.directory,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=COMMAND_TIMEOUT_S,
        )
        print(f"{machine}$ {script}\n{result.stdout}", flush=True)
        assert result.returncode == 0, f"{script}\n{result.stdout}"
        if token := re.search(r"rsj1\.\S+", result.stdout):
            self._token = token[0]
        return result.stdout


def test_guide_leads_from_one_machine_to_a_replaced_one(tmp_path: Path) -> None:
    roles.install_packages()
    with HaLab(tmp_path, nodes=0, hosts="real") as lab:
        operator = Operator(lab)
        alpha, beta, gamma, delta = lab.nodes
        operator.run(
            alpha,
            """ringstack up --detach --name alpha
            eval "$(ringstack env)"
            echo content > word
            openstack container create kept
            openstack object create kept word
            openstack network create kept
            openstack volume create --size 1 kept""",
        )
        operator.follow("From one machine to three")
        operator.run(gamma, HAS_DATA)
        operator.follow("Rebooting or upgrading a machine")

        alpha.delete_disks()
        roles.wait_for_takeover(beta, alpha)
        until(lambda: roles.health(beta).database_primary, "the failover", roles.TIMEOUT_S)
        operator.follow("Replacing a lost machine")
        assert operator.unused == {}
        names = [node["name"] for node in beta.json("node", "list")["nodes"]]
        assert sorted(names) == ["beta", "delta", "gamma"]

        # The new machine has the data, and is a full controller.
        beta.power_off()
        roles.wait_for_takeover(delta, beta)
        operator.run(
            delta,
            """eval "$(ringstack env)"
            until openstack network create later; do sleep 1; done""",
        )
        operator.run(delta, HAS_DATA)
