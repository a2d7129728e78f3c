"""Entry point of the supervisor: `python -m cli.supervisor --data DIR`."""

from cli.supervisor.main import main

main()
