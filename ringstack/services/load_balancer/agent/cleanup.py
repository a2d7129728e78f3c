"""Removal of a cloud's load balancers and networks from this machine, after its agent has stopped.

Run it with `python -m ringstack.services.load_balancer.agent.cleanup --data DIR`, instead of
`networkd.agent.cleanup`.
"""

from __future__ import annotations

import shutil

from core.env import Env
from networkd.agent import cleanup
from ringstack.services.load_balancer.agent import haproxy


async def remove_all(env: Env, host_space: str) -> list[str]:
    """Stop every HAProxy, remove all network state, and return a message for each failure."""
    for process in haproxy.adopt_all(env, host_space).values():
        await process.remove()
    shutil.rmtree(haproxy.root_of(host_space), ignore_errors=True)
    return await cleanup.remove_all(env, host_space)


if __name__ == "__main__":
    cleanup.main(remove_all)
