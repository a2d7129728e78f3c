"""Entry point of the supervisor: `python -m ringstack.cli.supervisor [--agents] --data DIR`."""

import sys

if "--agents" in sys.argv:
    from ringstack.cli.supervisor.agents import main
else:
    from ringstack.cli.supervisor.main import main

main()
