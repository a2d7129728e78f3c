"""Attacks on the target of a live migration by other nodes and by its source."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest
from msgspec.structs import replace

from computed.agent import migration_filter
from computed.agent.domain_xml import HostSettings, can_run_while_copied, domain_xml
from computed.agent.migration_filter import HEADER, WORD, Expected, checked_xml, filter_message
from computed.agent.migration_tunnel import Stream, Tunnel, closing
from computed.contract import Disk, Domain, Migration
from core.errors import Refused, Unavailable
from core.rpc.mtls import Trust
from tests.unit.ringstack.noded.cluster import add_node, create_primary

DISK = Disk("v", "a", "vda", "a", "/data/a.sock")
DOMAIN = Domain("0b6a8f1e", "instance-1", 128, 1, (DISK,), config_drive={"a": ""})
DEFINITION = domain_xml(DOMAIN, HostSettings("qemu", "/data", is_clustered=True))
EXPECTED = Expected("instance-1", "unix:///run/libvirt/m", lambda xml: checked_xml(xml, DEFINITION))


def test_only_the_source_reaches_only_the_target(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    primary = create_primary(tmp_path / "alpha")
    nodes = primary, add_node(primary, tmp_path / "beta", "beta")
    migration, channels = Migration("1", "alpha", "beta", address, "copying"), list[str]()

    async def record(channel: str, stream: Stream) -> None:
        del stream
        channels.append(channel)

    async def attack() -> None:
        alpha, beta = (Tunnel(Trust(node.identity), address) for node in nodes)
        async with beta.accept(migration, record):
            for client, request in (
                (beta, migration),
                (alpha, replace(migration, id="2")),
                (alpha, replace(migration, target="alpha")),
            ):
                with pytest.raises(Unavailable):
                    await client.connect(request, "forged")
            async with closing(await alpha.connect(migration, "genuine")):
                pass
        with pytest.raises(Unavailable):
            await alpha.connect(migration, "late")

    asyncio.run(attack())
    assert channels == ["genuine"]


def string(text: str) -> bytes:
    return WORD.pack(len(text)) + text.encode() + bytes(-len(text) % 4)


def call(procedure: int, arguments: bytes = b"") -> bytes:
    return HEADER.pack(migration_filter.REMOTE_PROGRAM, 1, procedure, 0, 1, 0) + arguments


def prepare(xml: str = DEFINITION, flags: int = migration_filter.FLAGS, **more: str) -> bytes:
    parameters = {"destination_xml": xml, **more}
    encoded = b"".join(string(name) + WORD.pack(7) + string(v) for name, v in parameters.items())
    arguments = WORD.pack(len(parameters)) + encoded + string("") + WORD.pack(flags)
    return call(migration_filter.PREPARE, arguments)


def test_source_cannot_choose_a_listener_or_a_name() -> None:
    message = prepare(migrate_uri="tcp://0.0.0.0:1", destination_name="other", persistent_xml="x")
    assert filter_message(message, EXPECTED) == filter_message(prepare(), EXPECTED)


def with_change(old: str, new: str) -> bytes:
    assert old in DEFINITION
    return prepare(DEFINITION.replace(old, new))


ATTACKS = {
    "define a domain": call(11, string(DEFINITION)),
    "open another URI": call(1, WORD.pack(1) + string("qemu+ext:///system?command=sh")),
    "truncated call": prepare()[:-3],
    "arrive running": prepare(flags=migration_filter.LIVE),
    "persistent XML in the cookie": prepare(flags=migration_filter.FLAGS | 8),
    "host file as a disk": with_change("/data/0b6a8f1e.config", "/etc/shadow"),
    "host file as the log": with_change("/data/0b6a8f1e.log", "/etc/cron.d/job"),
    "backing file": with_change('type="raw"', 'type="qcow2"'),
    "emulator": with_change("<devices>", "<devices><emulator>/bin/sh</emulator>"),
    "QEMU option": with_change('value="-m"', 'value="-plugin"'),
    "another guest": with_change("<uuid>0b6a8f1e", "<uuid>ffffffff"),
    "entity": prepare(f'<!DOCTYPE domain [<!ENTITY a "b">]>{DEFINITION}'),
}


@pytest.mark.parametrize("attack", ATTACKS)
def test_source_cannot_use_libvirtd_for_anything_else(attack: str) -> None:
    with pytest.raises(Refused):
        filter_message(ATTACKS[attack], EXPECTED)


def test_emulated_guest_from_before_the_cluster_is_accepted_but_paused() -> None:
    older = domain_xml(DOMAIN, HostSettings("qemu", "/data"))
    assert checked_xml(older, DEFINITION) == older
    assert (can_run_while_copied(older), can_run_while_copied(DEFINITION)) == (False, True)
    assert can_run_while_copied(domain_xml(DOMAIN, HostSettings("kvm", "/data")))
