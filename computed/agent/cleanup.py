"""Shutdown of a host's guests when the cloud stops.

Run it as `python -m computed.agent.cleanup --data DIR`.

Guests have one minute to shut down. The request is repeated, because a booting guest ignores it.
Remaining guests are then powered off while their disks are still served, and libvirtd is stopped.
The guests start again with the cloud.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
from pathlib import Path

from computed.agent.api_client import ComputeApiClient
from computed.agent.domain_xml import HostSettings
from computed.agent.libvirt_driver import LibvirtHypervisor
from computed.agent.libvirtd import Libvirtd
from computed.agent.paths import HostPaths
from computed.contract import PAUSED, RUNNING, Capacity, Hypervisor
from core.errors import RingstackError
from core.installation import Installation
from core.observability import log as logs
from core.real import RealEnv
from core.rpc.service_client import ServiceLink

log = logging.getLogger("ringstack.compute")

SHUTDOWN_TIMEOUT_S = 60.0
SHUTDOWN_RETRY_S = 5.0
POLL_S = 0.1
ANNOUNCE_TIMEOUT_S = 2.0


async def stop_all(hypervisor: Hypervisor) -> None:
    """Power off every guest, or raise Unavailable if they cannot be listed."""
    loop = asyncio.get_running_loop()
    deadline_s, next_request_s = loop.time() + SHUTDOWN_TIMEOUT_S, loop.time()
    while power_states := await _power_states(hypervisor):
        now_s = loop.time()
        if now_s >= deadline_s + SHUTDOWN_RETRY_S:
            log.error("%d guests could not be powered off", len(power_states))
            return
        if now_s >= next_request_s:
            if now_s >= deadline_s:
                log.warning("%d guests did not shut down in time", len(power_states))
            timed_out = now_s >= deadline_s
            requests = (
                _stop_guest(hypervisor, guest, graceful=not timed_out)
                for guest in power_states.items()
            )
            await asyncio.gather(*requests)
            next_request_s = now_s + SHUTDOWN_RETRY_S
        await asyncio.sleep(POLL_S)


async def _stop_guest(hypervisor: Hypervisor, guest: tuple[str, str], *, graceful: bool) -> None:
    """Shut a guest down gracefully if `graceful`, or else power it off.

    Errors are only logged, because the guest may be exiting and is polled again.
    """
    server_id, power = guest
    try:
        if graceful and power == RUNNING:
            # A hung guest must not delay the requests to the others.
            async with asyncio.timeout(SHUTDOWN_RETRY_S):
                await hypervisor.shutdown(server_id)
        else:  # A paused guest cannot react to a shutdown request.
            await hypervisor.stop(server_id)
    except (RingstackError, TimeoutError) as error:
        log.info("server %s: %s", server_id, str(error) or "timed out")


async def _power_states(hypervisor: Hypervisor) -> dict[str, str]:
    observed = await hypervisor.observe()
    return {
        name: guest.power for name, guest in observed.items() if guest.power in {RUNNING, PAUSED}
    }


async def announce_shutdown(installation: Installation, host: str) -> None:
    """Report the shutdown to the API, so that a reboot is not mistaken for a host failure."""
    link = ServiceLink.to_api(RealEnv(), installation)
    try:
        async with asyncio.timeout(ANNOUNCE_TIMEOUT_S):
            await ComputeApiClient(link, host).report_shutdown()
    except (RingstackError, TimeoutError) as error:
        log.warning("could not report the shutdown to the API: %s", str(error) or "timed out")
    finally:
        link.close()


async def clean_up(data: Path) -> None:
    """Stop all guests of a cloud on this machine, and then libvirtd."""
    installation = Installation(data)
    paths = HostPaths.of(installation, installation.config())
    # systemd unmounts the network namespaces when the machine shuts down, and this needs none.
    libvirtd = Libvirtd(paths.directory, "", [installation.volume_sockets])
    if installation.config().cluster_listen is not None:
        await announce_shutdown(installation, paths.host)
    if not libvirtd.pid() and not libvirtd.has_recorded_guests():
        await libvirtd.stop()  # virtlogd may still run.
        return
    no_capacity = Capacity(0, 0, 0, "", 0, paths.host)
    host_settings = HostSettings("", str(paths.guest_dir))
    hypervisor = LibvirtHypervisor(RealEnv(), libvirtd.uri, host_settings, no_capacity)
    try:
        if not libvirtd.pid():
            await libvirtd.start(paths.host_uuid(RealEnv()))
        await stop_all(hypervisor)
    except RingstackError as error:
        log.warning("guests could not be stopped gracefully: %s", error.message)
    hypervisor.close()
    await libvirtd.stop()


def main() -> None:
    """Parse the arguments and run the cleanup."""
    parser = argparse.ArgumentParser(prog="computed.agent.cleanup")
    parser.add_argument("--data", type=Path, required=True)
    arguments = parser.parse_args()
    logs.setup()
    asyncio.run(clean_up(arguments.data))


if __name__ == "__main__":
    main()
