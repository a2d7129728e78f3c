"""The compute agent, which runs the guests of one machine.

Run it as `python -m computed.agent.main --data DIR`.

The agent may die at any time. The guests keep running, and the next agent process resumes its work.
"""

from __future__ import annotations

import asyncio
import logging
import os
from functools import partial
from pathlib import Path

from blockd.nbd import sockets
from blockd.nbd.fence_marks import FenceMarks
from computed.agent import acceleration
from computed.agent.api_client import ComputeApiClient
from computed.agent.domain_xml import OVMF, HostSettings
from computed.agent.freezer import Freezer
from computed.agent.libvirt_driver import LibvirtHypervisor
from computed.agent.libvirtd import Libvirtd
from computed.agent.loop import Agent, CommandLog
from computed.agent.meters import measure_forever, open_meters
from computed.agent.migration_tunnel import Tunnel
from computed.agent.nvram import NvramStore
from computed.agent.outbox import OUTBOX_DIR
from computed.agent.paths import HostPaths
from computed.agent.rpc import AgentRpc, listen
from computed.agent.system_files import uefi_firmware
from computed.contract import Capacity
from core.installation import Installation, has_telemetry
from core.node_ports import LIVE_MIGRATION, node_port
from core.observability.metric_catalog import COMPUTE_MACHINES
from core.observability.metrics import Metrics
from core.real import RealEnv, make_directory
from core.rpc.mtls import Trust
from core.rpc.service_client import ServiceLink
from core.runtime import daemon
from core.runtime.netns import ensure, host_namespace

log = logging.getLogger("ringstack.compute")

KIB = 1024
RESERVED_MB = 512  # Host memory reserved for the cloud's own processes.


def capacity_of(paths: HostPaths, virt_type: str, migration_address: str = "") -> Capacity:
    """Return the resources that this machine offers to guests."""
    lines = Path("/proc/meminfo").read_text().splitlines()
    total_kib = next(int(line.split()[1]) for line in lines if line.startswith("MemTotal:"))
    disk_stats = os.statvfs(paths.directory)
    cpu_vendor, cpu_features = guest_cpu(virt_type, Path("/proc/cpuinfo").read_text())
    return Capacity(
        vcpus=os.cpu_count() or 1,
        memory_mb=max(0, total_kib // KIB - RESERVED_MB),
        disk_gb=disk_stats.f_blocks * disk_stats.f_frsize >> 30,
        hypervisor_type=virt_type.upper(),
        hypervisor_version=0,
        hostname=paths.host,
        host_ip=paths.address,
        cpu_info={"arch": "x86_64"},
        traits=("HW_ARCH_X86_64", "COMPUTE_VIRTIO"),
        migration_address=migration_address,
        cpu_vendor=cpu_vendor,
        cpu_features=cpu_features,
    )


def guest_cpu(virt_type: str, cpuinfo: str) -> tuple[str, str]:
    """Return the vendor and features of the guests' CPU, given the text of /proc/cpuinfo.

    An emulated CPU depends only on the version of QEMU.
    """
    if virt_type != "kvm":
        return "", ""
    lines = (line.partition(":") for line in cpuinfo.partition("\n\n")[0].splitlines())
    fields = {name.strip(): value.strip() for name, _, value in lines}
    return fields.get("vendor_id", ""), " ".join(sorted(fields.get("flags", "").split()))


def migration_address_at(node_address: str) -> str:
    """Return HOST:PORT for live migrations, given a node's address `[tls:]HOST:PORT`."""
    host = node_address.removeprefix("tls:").rpartition(":")[0]
    return f"{host}:{node_port(node_address, LIVE_MIGRATION[0])}"


async def serve(data: Path) -> None:
    """Run the agent until it receives a stop signal."""
    installation = Installation(data)
    config = installation.config()
    paths = HostPaths.of(installation, config)
    env = RealEnv()
    make_directory(paths.guest_dir)
    paths.guest_dir.chmod(0o711)
    if not installation.volume_sockets.is_symlink():  # A link leads to another user's directory.
        sockets.create_root(installation.volume_sockets)
    await ensure(host_namespace(installation))
    libvirtd = Libvirtd(
        paths.directory, host_namespace(installation), [installation.volume_sockets]
    )
    host_uuid = paths.host_uuid(env)
    virt_type, _ = await asyncio.gather(
        acceleration.detect_accelerator(), libvirtd.start(host_uuid)
    )
    host_settings = HostSettings(
        virt_type,
        str(paths.guest_dir),
        uefi=uefi_firmware() or OVMF,
        is_clustered=bool(config.cluster_listen),
    )
    trust = Trust(installation.identity)
    member = trust.membership().member(config.node) if config.cluster_listen else None
    capacity = capacity_of(paths, virt_type, migration_address_at(member.address) if member else "")
    hypervisor = LibvirtHypervisor(env, libvirtd.uri, host_settings, capacity)
    if config.cluster_listen:
        tunnel = Tunnel(trust, migration_address_at(config.cluster_listen))
        hypervisor.migrator.connect(tunnel, libvirtd)
    link = ServiceLink.to_api(env, installation)
    api = ComputeApiClient(link, paths.host, installation)
    freezer = Freezer(lambda _: hypervisor, paths.guest_dir)
    freezer.recover()
    rpc_server = await listen(
        env, installation, [paths.host], AgentRpc(env, lambda _: hypervisor, freezer)
    )
    boots_max = None if virt_type == "kvm" else os.cpu_count()
    nvram = NvramStore(paths.guest_dir, api)
    commands = CommandLog(paths.command_log)
    agent = Agent(
        paths.host,
        hypervisor,
        api,
        commands,
        boots_max=boots_max,
        nvram=nvram,
        fenced_ids=FenceMarks(installation.volume_sockets).names,
    )

    metrics_port = await daemon.serve_metrics(
        Metrics(lambda: [COMPUTE_MACHINES.sample(len(agent.observed))])
    )
    daemon.report_ready({"metrics": metrics_port})
    log.info("guests use %s", "KVM" if virt_type == "kvm" else "software emulation")
    meters_dir, get_statistics = paths.directory / OUTBOX_DIR, hypervisor.statistics
    meters = partial(open_meters, env, paths.host, get_statistics, link, meters_dir, installation)
    tasks = [
        asyncio.create_task(agent.run_forever()),
        asyncio.create_task(nvram.upload_forever()),
        asyncio.create_task(libvirtd.supervise(host_uuid)),
    ]
    if has_telemetry(installation.config()):
        tasks.append(asyncio.create_task(measure_forever(meters)))
    stop_signal = asyncio.create_task(daemon.wait_for_signal(asyncio.Event()))
    await daemon.wait_for_stop_or_failure(stop_signal, tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await agent.migrations.close()
    rpc_server.close()
    await freezer.close()
    link.close()
    hypervisor.close()


def main() -> None:
    """Parse the arguments and run the agent."""
    data = daemon.parse_data_directory("computed.agent")
    daemon.run(lambda: serve(data))


if __name__ == "__main__":
    main()
