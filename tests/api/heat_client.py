"""Runner for python-heatclient's functional tests, in the client's environment.

One test fetches a template from the Internet, so the package's copy is served locally instead.
"""

import functools
import http.server
import importlib
import sys
import threading
import unittest
from pathlib import Path
from typing import Any

config: Any = importlib.import_module("heatclient.tests.functional.config")
home = Path(config.__file__).parent
files = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(home / "templates"))
server = http.server.HTTPServer(("127.0.0.1", 0), files)
threading.Thread(target=server.serve_forever, daemon=True).start()
config.HEAT_MINIMAL_HOT_TEMPLATE_URL = (
    f"http://127.0.0.1:{server.server_port}/heat_minimal_hot.yaml"
)
found = unittest.defaultTestLoader.discover(str(home), top_level_dir=str(home.parents[2]))
sys.exit(not unittest.TextTestRunner(verbosity=2).run(found).wasSuccessful())
