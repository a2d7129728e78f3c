"""Entry point of a network agent that also runs load balancers.

Run it with `python -m ringstack.services.load_balancer.agent.main --data DIR`, instead of
`networkd.agent.main`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from networkd.agent.main import main

if TYPE_CHECKING:
    from networkd.agent.loop import AgentContext


async def run_balancers(agent: AgentContext) -> None:
    """Run the host's load balancers, forever."""
    # Imported late, because a machine that lacks the prerequisites needs no netlink library.
    from ringstack.services.load_balancer.agent.loop import Balancers

    await Balancers(agent).run_forever()


if __name__ == "__main__":
    main(run_balancers)
