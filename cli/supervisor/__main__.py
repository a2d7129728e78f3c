"""Entry point of the supervisor: `python -m cli.supervisor [--agents] --data DIR`."""

import sys

if "--agents" in sys.argv:
    from cli.supervisor.agents import main
else:
    from cli.supervisor.main import main

main()
