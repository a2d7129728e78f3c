"""One tenant cannot monopolize the event loop, compute threads or worker slots.

Time is measured in event loop iterations. Pure functions are measured in seconds, on inputs for
which older code took hours.
"""

from __future__ import annotations

import asyncio
import bz2
import tarfile
import threading
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import sqlalchemy as sa

from core.auth.access_rules import AccessRule, pattern_of, permits
from core.cooperative_yield import iterate_cooperatively
from core.fair_lock import REQUESTER
from core.jobs.queue import Job, JobQueue, NoParameters, Requester, job_table
from core.real import RealEnv
from imaged.formats.vmdk import descriptor_problems
from imaged.worker import CONCURRENT_JOBS
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.form import FormParser, boundary_of
from proxy.swift.protocol.tar_reader import TarReader, decompress
from tests.support.databases import open_database
from tests.support.plugins.cost_limit import CostLimit
from tests.support.services.image_harness import ImageHarness

HOUR_US = 3_600_000_000


@pytest.fixture
def images(tmp_path: Path) -> Iterator[ImageHarness]:
    """Yield an image service that may download from the loopback network."""
    harness = ImageHarness(tmp_path, settings={"download_allow": ["127.0.0.0/8"]})
    yield harness
    harness.close()


def test_access_rule_matching_has_bounded_cost_on_hostile_input(cost: CostLimit) -> None:
    """A tenant controls both the rules and the path that is matched against them."""
    with cost.at_most(calls=400_000, cpu_s=2):
        rules = [
            AccessRule("compute", "GET", f"/{n}" * (n > 2) + "**a" * 60 + "**b") for n in range(9)
        ]
        assert not permits(rules, "compute", "GET", "/" + "a" * 16_000)
        many = [AccessRule("compute", "GET", "/**" + f"a*{n}" * 40) for n in range(1000)]
        assert not permits(many, "compute", "GET", "/" + "a" * 16_000)


@pytest.mark.parametrize(
    ("rule", "fitting", "others"),
    [
        ("/v2.1/servers", ["/v2.1/servers"], ["/v2.1/servers/", "/v2.1/server", "/v2.1/servers/1"]),
        ("/s/{id}/action", ["/s/1/action"], ["/s//action", "/s/1/2/action", "/s/1/action/"]),
        ("/s/a*c", ["/s/abc", "/s/abcc"], ["/s/ac", "/s/ab/c"]),
        ("/s/**", ["/s/", "/s/1", "/s/1/2"], ["/s", "/t/1"]),
        ("/**/x", ["/a/x", "/a/b/x", "//x"], ["/x", "/a/xx"]),
        ("/a****", ["/a", "/a/b"], ["/b"]),
        ("/***", ["/a", "/a/b"], ["/", "/a/"]),
    ],
)
def test_access_rule_wildcard_matching(rule: str, fitting: list[str], others: list[str]) -> None:
    """`{name}` and `*` match part of one segment, and `**` matches anything or nothing."""
    assert [path for path in fitting + others if pattern_of(rule).matches(path)] == fitting


@pytest.mark.parametrize("line", [b"a=" + b" " * 100_000 + b'"x"y', b"a\n" * 500_000])
def test_image_descriptor_parsing_has_bounded_cost_on_hostile_input(
    line: bytes, cost: CostLimit
) -> None:
    """Uploads are inspected on the event loop that serves all requests."""
    with cost.at_most(calls=2_000_000, cpu_s=1):
        assert descriptor_problems(line)


@pytest.mark.parametrize("text", ['"' + ";" * 60_000, ";" * 60_000, '"' + '\\";' * 20_000])
def test_form_parsing_has_bounded_cost_on_hostile_input(text: str, cost: CostLimit) -> None:
    """Forms are parsed before authentication, including their type and field headers."""
    with cost.at_most(calls=600_000, cpu_s=1):
        with pytest.raises(S3Error):
            boundary_of("multipart/form-data; boundary=x; " + text)
        head = '\r\n--x\r\nContent-Disposition: form-data; name="%x"%s\r\n\r\n'
        for more, count in ((f"; {text[:7900]}", 30), ("", 4000)):
            with pytest.raises(S3Error):
                FormParser(b"x").feed("".join(head % (n, more) for n in range(count)).encode())


def test_decompression_bomb_yields_to_other_tasks() -> None:
    """About 100 bytes expand to megabytes, arriving at once or byte by byte."""
    info = tarfile.TarInfo("x")
    info.size = 8 << 20
    compressed = bz2.compress(info.tobuf() + bytes(info.size))

    async def work(size: int) -> int:
        async def pieces() -> AsyncIterator[bytes]:
            for start in range(0, len(compressed), size):
                yield compressed[start : start + size]

        count = 0

        async def others() -> None:
            nonlocal count
            while True:
                await asyncio.sleep(0)
                count += 1

        other = asyncio.create_task(others())
        tar = TarReader(decompress(pieces(), "tar.bz2"))
        assert await tar.next() is not None
        assert sum([len(chunk) async for chunk in tar.body()]) == info.size
        other.cancel()
        return count

    for size in (len(compressed), 1):
        assert asyncio.run(work(size)) >= 30  # About one turn for each 256 KiB of output.


def test_long_work_is_shared_fairly_between_projects() -> None:
    """Projects take turns, so one project's fifty searches do not starve another's search."""
    slices = Counter[str]()

    async def search(project: str, count: int) -> None:
        REQUESTER.set(project)
        async for _ in iterate_cooperatively(range(count), 1):
            slices[project] += 1

    async def work() -> None:
        flood = [asyncio.create_task(search("crowd", 10_000)) for _ in range(50)]
        await asyncio.sleep(0)
        slices.clear()
        await asyncio.create_task(search("customer", 10))
        for task in flood:
            task.cancel()

    asyncio.run(work())
    assert slices["customer"] == 10
    assert slices["crowd"] < 50  # Turns by task would give the crowd 500 slices.


def test_compute_threads_are_shared_fairly_between_projects() -> None:
    """Hundreds of key pair requests from one project do not delay another's login."""
    done: list[str] = []

    async def work() -> None:
        env, release = RealEnv(2), threading.Event()

        async def compute(project: str) -> None:
            REQUESTER.set(project)
            await env.offload(release.wait)
            await env.offload(lambda: done.append(project))

        flood = [asyncio.create_task(compute("crowd")) for _ in range(100)]
        await asyncio.sleep(0)
        customer = asyncio.create_task(compute("customer"))
        await asyncio.sleep(0)
        release.set()
        await customer
        assert len(done) < 20  # In order of arrival, the customer would be number 101.
        await asyncio.gather(*flood)

    asyncio.run(work())


def test_one_projects_jobs_leave_worker_slots_for_others(tmp_path: Path) -> None:
    """A project with endless stuck jobs holds at most half of the slots."""
    metadata = sa.MetaData()
    queue = JobQueue(job_table("work", metadata, NoParameters))
    database = open_database(tmp_path)

    async def work() -> list[list[str]]:
        async with database.write() as db:
            await db.run_sync(metadata.create_all)
            for n, project in enumerate(["crowd"] * 100 + ["customer"] * 3):
                requester = Requester(project, "user")
                await queue.add(db, Job(f"{n:03}", "kind", "thing", requester, now_us=n))
            claimed = [await queue.claim(db, "me", HOUR_US, 16)]
            running = {row["id"]: row["project_id"] for row in claimed[0]}
            claimed.append(await queue.claim(db, "me", HOUR_US, 16, running))
        await database.close()
        return [[row["project_id"] for row in claimed_rows] for claimed_rows in claimed]

    first, second = asyncio.run(work())
    assert sorted(first) == ["crowd"] * 7 + ["customer"] * 3
    assert second == []


def test_stalled_imports_do_not_block_other_tenants(images: ImageHarness) -> None:
    """One tenant's web server stalls many imports, but another tenant's import completes."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stalls = b"stalled" in await reader.readline()
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")
        writer.write(b"ima" if stalls else b"image")

    async def fetch(caller: str, path: str) -> str:
        formats = {"disk_format": "raw", "container_format": "bare"}
        image_id = str((await images.acall("POST", "/v2/images", formats, who=caller)).body["id"])
        body = {"method": {"name": "web-download", "uri": f"http://127.0.0.1:{port}/{path}"}}
        reply = await images.acall("POST", f"/v2/images/{image_id}/import", body, who=caller)
        assert reply.status == 202, reply
        return image_id

    async def work() -> None:
        nonlocal port
        server = await asyncio.start_server(respond, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        for _ in range(CONCURRENT_JOBS):
            await fetch("member", "stalled")
        other_image_id = await fetch("member@other", "good")
        running = asyncio.create_task(images.runner.run_forever())
        async with asyncio.timeout(60):
            while True:
                response = await images.acall("GET", f"/v2/images/{other_image_id}", who="admin")
                if response.body["status"] == "active":
                    break
                await asyncio.sleep(0.01)
        running.cancel()
        server.close()

    port = 0
    images.run(work())
