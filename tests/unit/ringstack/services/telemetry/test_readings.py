"""Tests of a host's guest measurements and their delivery to the Metric API."""

from __future__ import annotations

import asyncio
import errno
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from computed.agent.meters import Meters, measure_forever, next_poll_us
from computed.agent.outbox import BATCHES_MAX, Outbox
from computed.agent.readings import CpuSample, cpu_util, device_readings, server_readings
from core.errors import Corrupt
from core.telemetry import batches
from core.telemetry.batches import Batch, Reading

KEY = Ed25519PrivateKey.from_private_bytes(b"k" * 32)
MINUTE_US = 60_000_000


def test_cpu_util_is_a_share_of_all_vcpus() -> None:
    before = CpuSample(0, 5)
    assert cpu_util(before, CpuSample(MINUTE_US, 5 + 60 * 10**9), 2) == 50


@pytest.mark.parametrize(
    ("before", "now"),
    [
        (None, CpuSample(MINUTE_US, 5)),
        (
            CpuSample(0, 100),
            CpuSample(MINUTE_US, 5),
        ),  # The guest has restarted since the last reading.
        (CpuSample(MINUTE_US, 1), CpuSample(MINUTE_US, 5)),
    ],
)
def test_unknown_cpu_util_is_not_reported(before: CpuSample | None, now: CpuSample) -> None:
    assert cpu_util(before, now, 1) is None


def test_cpu_util_is_capped_at_100_percent() -> None:
    assert cpu_util(CpuSample(0, 0), CpuSample(MINUTE_US, 61 * 10**9), 1) == 100


def test_steal_time_counts_towards_cpu_util() -> None:
    stats = {"vcpu.maximum": 1, "vcpu.current": 1, "vcpu.0.time": 2 * 10**10}
    values = server_readings(
        "s", stats | {"vcpu.0.delay": 4 * 10**10}, CpuSample(0, 0), MINUTE_US
    ).values
    assert (values["cpu"], values["cpu_util"]) == (2e10, 100)


def test_memory_is_reported_in_mib() -> None:
    stats = {"balloon.current": 2048, "balloon.available": 1536, "balloon.usable": 512}
    values = server_readings("s", stats, None, 0).values
    assert values == {"memory": 2, "memory.available": 1.5, "memory.usage": 1}


def test_stopped_guest_reports_only_state_and_size() -> None:
    stats = {"state.state": 5, "vcpu.maximum": 2, "balloon.maximum": 2048}
    assert server_readings("s", stats, None, 0).values == {"power.state": 5, "vcpus": 2}


def test_devices_are_reported_individually() -> None:
    stats = {
        "block.count": 2,
        "block.0.name": "vda",
        "block.0.rd.bytes": 7,
        "block.1.name": "vdb",
        "net.count": 1,
        "net.0.name": "tap1",
        "net.0.rx.bytes": 8,
        "net.0.tx.drop": 9,
    }
    assert list(device_readings("s", stats)) == [
        Reading("s", "disk", "vda", {"disk.device.read.bytes": 7}),
        Reading(
            "s",
            "interface",
            "tap1",
            {"network.incoming.bytes": 8, "network.outgoing.packets.drop": 9},
        ),
    ]


def test_each_host_polls_once_per_interval_at_its_own_offset() -> None:
    first = next_poll_us("one", 60, 10**15)
    assert 0 < first - 10**15 <= MINUTE_US
    assert next_poll_us("one", 60, first) == first + MINUTE_US
    assert next_poll_us("other", 60, 10**15) != first


def next_signed_batch(outbox: Outbox) -> bytes:
    """Return the next signed batch for an outbox."""
    return batches.sign(Batch("h", outbox.number + 1, 1, outbox.digest), KEY)


def test_outbox_survives_a_restart(tmp_path: Path) -> None:
    outbox = Outbox(tmp_path, 1)
    for _ in range(3):
        outbox.add(next_signed_batch(outbox))
    outbox.remove(1)
    reopened = Outbox(tmp_path, 1)
    assert (reopened.number, reopened.digest) == (3, outbox.digest)
    assert reopened.oldest() == outbox.oldest() != None  # noqa: E711


def test_chain_continues_after_the_outbox_is_emptied(tmp_path: Path) -> None:
    outbox = Outbox(tmp_path, 1)
    for number in (1, 2):
        outbox.add(next_signed_batch(outbox))
        outbox.remove(number)
    reopened = Outbox(tmp_path, 1)
    assert (reopened.number, reopened.digest, reopened.oldest()) == (2, outbox.digest, None)
    reopened.add(next_signed_batch(reopened))
    assert [path.name for path in tmp_path.iterdir()] == ["000000000003"]


def test_full_outbox_drops_its_oldest_batch(tmp_path: Path) -> None:
    outbox = Outbox(tmp_path, 1)
    outbox.number = 7
    outbox._sizes = dict.fromkeys(range(8 - BATCHES_MAX, 8), 1)
    outbox.add(next_signed_batch(outbox))
    assert len(outbox._sizes) == BATCHES_MAX
    assert 8 - BATCHES_MAX not in outbox._sizes


def test_lost_batch_file_does_not_block_the_outbox(tmp_path: Path) -> None:
    outbox = Outbox(tmp_path, 1)
    for raw in (b"one", b"two", b"three"):
        outbox.add(raw)
    (tmp_path / f"{1:012}").unlink()
    assert outbox.oldest() == (2, b"two")
    last = tmp_path / f"{3:012}"
    last.unlink()
    last.symlink_to(tmp_path / "nowhere" / "x")
    last.parent.joinpath("nowhere").mkdir()
    # A directory: stat succeeds, but reading fails.
    last.parent.joinpath("nowhere", "x").mkdir()
    reopened = Outbox(tmp_path, 1)
    assert (reopened.number, reopened.digest) == (3, b"")


def test_metering_failure_does_not_stop_the_agent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """For example, a new release may start metering on a full disk."""
    attempted = asyncio.Event()

    def opened() -> Meters:
        attempted.set()
        raise OSError(errno.ENOSPC, "No space left on device")

    async def run() -> None:
        task = asyncio.create_task(measure_forever(opened))
        for _ in range(3):
            await attempted.wait()
            attempted.clear()
        assert not task.done()
        task.cancel()

    monkeypatch.setattr("computed.agent.meters.RETRY_S_MAX", 0)
    asyncio.run(run())


def test_signed_batch_round_trips_with_its_key() -> None:
    batch = Batch("h", 1, 2, b"", (Reading("s", "server", "", {"cpu": 1.5}),))
    raw = batches.sign(batch, KEY)
    assert batches.read(raw) == (batch, KEY.public_key().public_bytes_raw())


@pytest.mark.parametrize("at", range(0, 150, 7))
def test_flipped_bit_in_a_batch_is_detected(at: int) -> None:
    raw = bytearray(batches.sign(Batch("h", 1, 2, b""), KEY))
    raw[at % len(raw)] ^= 1
    with pytest.raises(Corrupt):
        batches.read(bytes(raw))
