"""Planning of the steps that bring a host's guests to their desired state. Pure.

`plan_steps` returns the ordered steps that are possible now. The agent runs them, observes again
and replans. Every step is idempotent, so replanning after a crash yields the remaining steps.

A guest that powered itself off stays off. A guest is started only if it has a pending start or
reboot command, does not exist, or has crashed, as after a power cut.

Guests and devices that the desired state does not mention are left alone. The exception is a guest
whose volumes were fenced by an evacuation (`fenced_guests`).
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from computed.contract import (
    ABSENT,
    CRASHED,
    PAUSED,
    RUNNING,
    STOPPED,
    SUSPENDED,
    Command,
    DesiredHostState,
    DesiredServer,
    Disk,
    Domain,
    Interface,
    Observed,
)

# Step verbs. Each except DONE is the hypervisor method of the same name. For SHUTDOWN, the agent
# requests a shutdown once and powers the guest off (`stop`) after `stop_s` seconds.
DEFINE, START, SHUTDOWN, STOP, PAUSE = "define", "start", "shutdown", "stop", "pause"
RESUME, SUSPEND, DESTROY = "resume", "suspend", "destroy"
ATTACH_DISK, DETACH_DISK, RESIZE_DISK = "attach_disk", "detach_disk", "resize_disk"
ATTACH_INTERFACE, DETACH_INTERFACE = "attach_interface", "detach_interface"
DONE = "done"  # Only records that the command is complete.

# Kinds of commands.
COMMAND_START, COMMAND_REBOOT, COMMAND_RESET, COMMAND_RESIZE = (
    "start",
    "reboot",
    "reset",
    "resize_disk",
)
PAUSED_OR_SUSPENDED = frozenset({PAUSED, SUSPENDED})
# Device changes run before these verbs, because a paused or suspended guest cannot release a
# device. All other power changes run first. They unblock a guest that does not release a device,
# and a starting guest gets its devices from its definition.
AFTER_DEVICE_STEPS = frozenset({PAUSE, SUSPEND, DONE})


class Step(msgspec.Struct, frozen=True):
    """One action on a server.

    If `command` is set, completing the step completes that command and all earlier ones.
    """

    server_id: str
    verb: str
    domain: Domain | None = None
    disk: Disk | None = None
    interface: Interface | None = None
    name: str = ""  # Attachment ID or port ID of the device to detach.
    command: int = 0
    stop_s: int = 60


def plan_steps(
    desired: DesiredHostState, observed: Mapping[str, Observed], completed: Mapping[str, int]
) -> list[Step]:
    """Return the steps to run now for all servers.

    `completed` maps each server ID to its last completed command, from the host's durable record.
    """
    planned: list[Step] = []
    for server in desired.servers:
        guest = observed.get(server.server_id) or Observed(server.server_id, ABSENT)
        last_completed = max(completed.get(server.server_id, 0), guest.command_done)
        planned += server_steps(server, guest, last_completed)
    return planned


def fenced_guests(
    desired: DesiredHostState, observed: Mapping[str, Observed], fenced_ids: frozenset[str]
) -> list[str]:
    """Return the IDs of the live guests whose boot volume another host has taken over.

    `fenced_ids` holds attachment IDs. A guest also counts if all its disks are fenced, because the
    boot disk is unknown without a desired state. A guest survives the loss of a data volume.
    """
    boot_ids = {
        disk.attachment_id
        for server in desired.servers
        for disk in (server.domain.disks if server.domain else ())
        if disk.boot_index == 0
    }
    return [
        server_id
        for server_id, guest in observed.items()
        if guest.power in {RUNNING, PAUSED}
        and (lost_ids := fenced_ids & set(guest.disks))
        and (lost_ids & boot_ids or len(lost_ids) == len(guest.disks))
    ]


def server_steps(desired: DesiredServer, observed: Observed, last_completed: int) -> list[Step]:
    """Return the steps to run now for one server."""
    domain, server_id = desired.domain, desired.server_id
    if domain is None or desired.power == ABSENT:
        return [Step(server_id, DESTROY)] if observed.power != ABSENT else []
    if desired.migration is not None:  # See `computed.agent.migrations`.
        return []
    attachment_ids = {disk.attachment_id for disk in domain.disks}
    commands = [
        command
        for command in desired.commands
        if command.id > last_completed
        and (command.kind != COMMAND_RESIZE or command.argument in attachment_ids)
    ]
    power = power_steps(desired, domain, observed.power, commands)
    verbs = {step.verb for step in power}
    device_steps: list[Step] = []
    if observed.power == ABSENT:
        device_steps.append(Step(server_id, DEFINE, domain=domain))
    elif verbs <= AFTER_DEVICE_STEPS:
        device_steps += hotplug_steps(desired, domain, observed)
    # A suspended guest cannot be notified, so its disks are resized after it resumes.
    suspended = SUSPEND in verbs or (observed.power == SUSPENDED and not power)
    return device_steps + power + ([] if suspended else resize_steps(domain, commands))


def hotplug_steps(desired: DesiredServer, domain: Domain, observed: Observed) -> list[Step]:
    """Return the steps that reconcile a guest's devices, with detaches first."""
    server_id = domain.server_id
    disks = {disk.attachment_id: disk for disk in domain.disks}
    interfaces = {interface.port_id: interface for interface in domain.interfaces}
    gone = set(desired.gone)
    device_steps = [
        Step(server_id, DETACH_DISK, name=attachment_id)
        for attachment_id in sorted(gone & set(observed.disks))
    ]
    device_steps += [
        Step(server_id, DETACH_INTERFACE, name=port_id)
        for port_id in sorted(gone & set(observed.interfaces))
    ]
    device_steps += [
        Step(server_id, ATTACH_DISK, disk=disk)
        for attachment_id, disk in disks.items()
        if attachment_id not in observed.disks
    ]
    device_steps += [
        Step(server_id, ATTACH_INTERFACE, interface=interface)
        for port_id, interface in interfaces.items()
        if port_id not in observed.interfaces
    ]
    return device_steps


def resize_steps(domain: Domain, commands: list[Command]) -> list[Step]:
    """Return one step for each pending command that notifies the guest of a grown disk.

    A command's `argument` is the disk's attachment ID. Commands for disks that are not in `domain`
    are skipped.
    """
    disks = {disk.attachment_id: disk for disk in domain.disks}
    return [
        Step(domain.server_id, RESIZE_DISK, disk=disks[command.argument], command=command.id)
        for command in commands
        if command.kind == COMMAND_RESIZE and command.argument in disks
    ]


def power_steps(
    desired: DesiredServer, domain: Domain, power: str, commands: list[Command]
) -> list[Step]:
    """Return the steps from the current to the desired power state.

    `commands` holds the pending commands.
    """
    server_id, last_command = (
        desired.server_id,
        max((command.id for command in commands), default=0),
    )
    kinds = {command.kind for command in commands}
    start = [Step(server_id, DEFINE, domain=domain), Step(server_id, START, command=last_command)]
    if desired.power == STOPPED:
        return stop_steps(desired, power, last_command)
    if power == ABSENT:
        return [Step(server_id, START, command=last_command)]
    if power == CRASHED:
        return start
    if power == STOPPED:
        return start if kinds & {COMMAND_START, COMMAND_REBOOT, COMMAND_RESET} else []
    if COMMAND_RESET in kinds or (COMMAND_REBOOT in kinds and power in PAUSED_OR_SUSPENDED):
        return [Step(server_id, STOP), *start]
    if COMMAND_REBOOT in kinds:  # Once the guest is off, the pending reboot command starts it.
        return [Step(server_id, SHUTDOWN, stop_s=desired.stop_s)]
    # A resize command is completed by its own step.
    last_command = 0 if COMMAND_RESIZE in kinds else last_command
    if power == RUNNING and desired.power in PAUSED_OR_SUSPENDED:
        return [
            Step(server_id, PAUSE if desired.power == PAUSED else SUSPEND, command=last_command)
        ]
    if power in PAUSED_OR_SUSPENDED and desired.power != power:
        return [Step(server_id, RESUME, domain=domain, command=last_command)]
    power_commands = [command for command in commands if command.kind != COMMAND_RESIZE]
    return (
        [Step(server_id, DONE, command=last_command)]
        if power_commands and COMMAND_RESIZE not in kinds
        else []
    )


def stop_steps(desired: DesiredServer, power: str, last_command: int) -> list[Step]:
    """Return the steps for a guest that must be off.

    Pending start commands are completed without effect.
    """
    server_id = desired.server_id
    if power == RUNNING and desired.stop_s > 0:
        return [Step(server_id, SHUTDOWN, stop_s=desired.stop_s)]
    if power in {RUNNING, PAUSED, SUSPENDED}:
        return [Step(server_id, STOP)]
    return [Step(server_id, DONE, command=last_command)] if last_command else []
