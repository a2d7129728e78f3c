"""Replacement of the compute agent in clouds that have this directory on their PYTHONPATH."""

import os
import sys
from pathlib import Path

if sys.orig_argv[1:3] in (["-m", "computed.agent.main"], ["-m", "computed.agent.cleanup"]):
    os.chdir(Path(__file__).parents[4])
    host = ["-m", "tests.support.labs.namespace_host"]
    os.execv(sys.executable, [sys.executable, *host, *sys.orig_argv[2:]])
