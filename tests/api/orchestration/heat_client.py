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
package_dir = Path(config.__file__).parent
handler = functools.partial(
    http.server.SimpleHTTPRequestHandler, directory=str(package_dir / "templates")
)
server = http.server.HTTPServer(("127.0.0.1", 0), handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
config.HEAT_MINIMAL_HOT_TEMPLATE_URL = (
    f"http://127.0.0.1:{server.server_port}/heat_minimal_hot.yaml"
)
suite = unittest.defaultTestLoader.discover(
    str(package_dir), top_level_dir=str(package_dir.parents[2])
)
sys.exit(not unittest.TextTestRunner(verbosity=2).run(suite).wasSuccessful())
