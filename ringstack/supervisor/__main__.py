"""Entry point of the supervisor: `python -m ringstack.supervisor [--agents] --data DIR`."""

import sys

if "--agents" in sys.argv:
    from ringstack.supervisor.agents import main
else:
    from ringstack.supervisor.main import main

main()
