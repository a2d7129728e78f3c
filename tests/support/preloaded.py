"""Preloaded Python clients whose commands start without import delay.

Importing the `openstack` command takes a second of CPU time, and tests call it hundreds of times. A
loader process imports the clients once and forks for each call. The child takes the caller's
arguments, environment, directory and open files, and runs the real entry point.

Put `commands()` first in PATH.
"""

from __future__ import annotations

import atexit
import functools
import importlib
import importlib.metadata
import json
import os
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

CLIENTS = {
    "openstack": "openstackclient.shell",
    "aws": "awscli.clidriver",
    "swift": "swiftclient.shell",
}
SETTINGS = "openstack.config.loader"  # This module reads HOME at import time.
WRAPPER_SCRIPT = """#!{python} -IS
import json, os, socket, sys
with socket.socket(socket.AF_UNIX) as asked:
    asked.connect({address!r})
    call = json.dumps([{name!r}, sys.argv, os.getcwd(), dict(os.environ)]).encode()
    socket.send_fds(asked, [len(call).to_bytes(4, "big")], [0, 1, 2])
    asked.sendall(call)
    sys.exit(int(asked.recv(4) or b"70"))
"""


@functools.cache
def commands() -> Path:
    """Return a directory of wrapper commands that run through the loader.

    The loader starts on the first call and ends with this process.
    """
    directory = Path(tempfile.mkdtemp(prefix="commands-"))
    address = str(directory / "loader")
    loader = subprocess.Popen(
        [sys.executable, "-m", __name__, address],
        cwd=Path(__file__).parents[2],
        env={},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert loader.stdout is not None
    assert loader.stdout.readline() == b"loaded\n"
    for name in CLIENTS:
        path = directory / name
        path.write_text(WRAPPER_SCRIPT.format(python=sys.executable, address=address, name=name))
        path.chmod(0o755)
    atexit.register(shutil.rmtree, directory)
    atexit.register(loader.communicate)
    return directory


def load() -> None:
    """Import the clients and all their entry point plugins."""
    for module in CLIENTS.values():
        importlib.import_module(module)
    points = importlib.metadata.entry_points()
    for group in points.groups:
        if group.startswith(("openstack.", "keystoneauth1.")):
            for point in points.select(group=group):
                point.load()


def run_command(connection: socket.socket) -> None:
    """In a forked child, run the caller's command and send back its exit code."""
    size, files, _flags, _address = socket.recv_fds(connection, 4, 3)
    call = connection.recv(int.from_bytes(size, "big"), socket.MSG_WAITALL)
    name, arguments, directory, environment = json.loads(call)
    for target, file in enumerate(files):
        os.dup2(file, target)
        os.close(file)
    os.chdir(directory)
    # Keep the variables set during loading, such as the AWS client's data path.
    os.environ.update(environment)
    importlib.reload(importlib.import_module(SETTINGS))
    # Modify in place, because some modules keep a reference to the list.
    sys.argv[:] = arguments
    try:
        code = importlib.import_module(CLIENTS[name]).main()
    except SystemExit as ended:
        code = ended.code
    if isinstance(code, str):
        sys.stderr.write(f"{code}\n")
        code = 1
    sys.stdout.flush()
    sys.stderr.flush()
    connection.sendall(str(int(code or 0)).encode())
    os._exit(0)


def serve(address: str) -> None:
    """Fork for each call, until the parent closes standard input."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # Let the kernel reap the children.
    with socket.socket(socket.AF_UNIX) as listener, selectors.DefaultSelector() as events:
        listener.bind(address)
        listener.listen(16)
        sys.stdout.write("loaded\n")
        sys.stdout.flush()
        events.register(listener, selectors.EVENT_READ)
        events.register(sys.stdin, selectors.EVENT_READ)
        while all(key.fileobj is listener for key, _ in events.select()):
            connection, _ = listener.accept()
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                listener.close()
                run_command(connection)
            connection.close()


if __name__ == "__main__":
    here = sys.argv[1]
    sys.argv[:] = ["openstack"]  # The client determines its program name at import time.
    load()
    serve(here)
