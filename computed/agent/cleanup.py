"""What ends a host's guests when its cloud is stopped: `python -m computed.agent.cleanup --data DIR`.

They are asked to power themselves off, more than once, because one that is still booting does not hear it, and have a minute for it. Then they
are powered off, while their disks are still served, and libvirtd ends. The next start of the cloud starts them again.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
from pathlib import Path

from computed.agent.domain_xml import Surroundings
from computed.agent.libvirt_driver import LibvirtHypervisor
from computed.agent.libvirtd import Libvirtd
from computed.agent.paths import HostPaths
from computed.contract import PAUSED, RUNNING, Capacity, Hypervisor
from core.errors import RingstackError
from core.installation import Installation
from core.observability import log as logs
from core.real import RealEnv
from core.runtime.netns import host_namespace

log = logging.getLogger("ringstack.compute")

STOP_S = 60.0
ASK_EVERY_S = 5.0
LOOK_S = 0.1


async def stop_all(hypervisor: Hypervisor) -> None:
    """Power off every machine. Raises Unavailable when nobody can say any more which there are."""
    loop = asyncio.get_running_loop()
    end_s, ask_s = loop.time() + STOP_S, loop.time()
    while powers := await _powers(hypervisor):
        now_s = loop.time()
        if now_s >= end_s + ASK_EVERY_S:
            log.error("%d guests could not be powered off", len(powers))
            return
        if now_s >= ask_s:
            if now_s >= end_s:
                log.warning("%d guests have not powered themselves off in time", len(powers))
            late = now_s >= end_s
            asked = (_end(hypervisor, one, patient=not late) for one in powers.items())
            await asyncio.gather(*asked)
            ask_s = now_s + ASK_EVERY_S
        await asyncio.sleep(LOOK_S)


async def _end(hypervisor: Hypervisor, machine: tuple[str, str], *, patient: bool) -> None:
    """Ask a guest to power itself off, or do it. Should that fail, it may just be going: it is looked at again."""
    server_id, power = machine
    try:
        if patient and power == RUNNING:
            await hypervisor.shutdown(server_id)
        else:  # one that is paused hears nothing
            await hypervisor.stop(server_id)
    except RingstackError as error:
        log.info("server %s: %s", server_id, error.message)


async def _powers(hypervisor: Hypervisor) -> dict[str, str]:
    found = await hypervisor.observe()
    return {name: one.power for name, one in found.items() if one.power in {RUNNING, PAUSED}}


async def clean_up(data: Path) -> None:
    """End all guests of a cloud on this machine."""
    installation = Installation(data)
    place = HostPaths.of(installation, installation.config())
    libvirtd = Libvirtd(place.directory, host_namespace(installation))
    if not libvirtd.pid():
        return
    nothing = Capacity(0, 0, 0, "", 0, place.host)
    around = Surroundings("", str(place.machines))
    hypervisor = LibvirtHypervisor(RealEnv(), libvirtd.uri, around, nothing)
    try:
        await stop_all(hypervisor)
    except RingstackError as error:
        log.warning("guests could not be stopped in order: %s", error.message)
    hypervisor.close()
    await libvirtd.stop()


def main() -> None:
    """Parse arguments and clean up."""
    parser = argparse.ArgumentParser(prog="computed.agent.cleanup")
    parser.add_argument("--data", type=Path, required=True)
    arguments = parser.parse_args()
    logs.setup()
    asyncio.run(clean_up(arguments.data))


if __name__ == "__main__":
    main()
