"""`KeyedLock` is exclusive and FIFO per key, and leaks nothing on cancellation."""

from __future__ import annotations

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from store.keyed_lock import KeyedLock
from tests.support.virtual_time import World, run

lock_requests = st.lists(
    st.tuples(
        st.sampled_from("ab"),  # Key.
        st.integers(0, 30),  # Arrival time in ms.
        st.integers(0, 20),  # Hold time in ms.
        st.one_of(st.none(), st.integers(0, 40)),  # Cancellation time in ms.
        st.sampled_from((5, 1000)),  # Timeout in ms.
    ),
    min_size=1,
    max_size=10,
)


@given(lock_requests)
def test_lock_is_exclusive_and_granted_in_arrival_order(plan) -> None:
    holders: dict[str, int] = {"a": 0, "b": 0}
    served: dict[str, list[int]] = {"a": [], "b": []}
    arrived: dict[str, list[int]] = {"a": [], "b": []}

    async def acquire_and_hold(
        gate: KeyedLock, number: int, key: str, at: int, hold: int, patience: int
    ):
        await asyncio.sleep(at / 1000 + number / 1e6)
        arrived[key].append(number)
        async with gate.hold(key, patience / 1000):
            holders[key] += 1
            assert holders[key] == 1
            served[key].append(number)
            try:
                await asyncio.sleep(hold / 1000)
            finally:
                holders[key] -= 1

    async def work(world: World) -> KeyedLock:
        gate = KeyedLock()
        tasks = []
        for number, (key, at, hold, cancel_ms, patience) in enumerate(plan):
            task = world.loop.create_task(acquire_and_hold(gate, number, key, at, hold, patience))
            tasks.append(task)
            if cancel_ms is not None:
                world.loop.call_later(cancel_ms / 1000 + 5e-7, task.cancel)
        results = await asyncio.gather(*tasks, return_exceptions=True)
        failures = [r for r in results if isinstance(r, AssertionError)]
        assert not failures, failures
        return gate

    gate = run(work)
    assert gate._queues == {}
    for key in "ab":
        order = [number for number in arrived[key] if number in served[key]]
        assert served[key] == order


def test_waiting_for_lock_times_out() -> None:
    """The waiter gets TimeoutError, and the holder continues."""

    async def work(_: World) -> str:
        lock = KeyedLock()
        async with lock.hold("k", 1):
            try:
                async with lock.hold("k", 0.1):
                    return "entered"
            except TimeoutError:
                return "refused"

    assert run(work) == "refused"
