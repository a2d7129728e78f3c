"""Python clients whose commands start at once, because what they import has been imported already.

Loading the `openstack` command takes a second of computing, and tests call it hundreds of times. Here a process that has loaded it
forks for each call. The child has the caller's arguments, environment, directory and open files, and runs the command's own
entry point. Put `commands()` first in PATH.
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
SETTINGS = "openstack.config.loader"  # looks at HOME when it is loaded
CALLER = """#!{python} -IS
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
    """A directory of commands that ask this process's own loader, which is started with the first call and ends with us."""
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
        path.write_text(CALLER.format(python=sys.executable, address=address, name=name))
        path.chmod(0o755)
    atexit.register(shutil.rmtree, directory)
    atexit.register(loader.communicate)
    return directory


def load() -> None:
    """Import the clients and every plugin that they find by entry points."""
    for module in CLIENTS.values():
        importlib.import_module(module)
    points = importlib.metadata.entry_points()
    for group in points.groups:
        if group.startswith(("openstack.", "keystoneauth1.")):
            for point in points.select(group=group):
                point.load()


def answer(asked: socket.socket) -> None:
    """In a child of its own: become the caller's command, and tell how it ended."""
    size, files, _flags, _address = socket.recv_fds(asked, 4, 3)
    call = asked.recv(int.from_bytes(size, "big"), socket.MSG_WAITALL)
    name, arguments, directory, environment = json.loads(call)
    for target, file in enumerate(files):
        os.dup2(file, target)
        os.close(file)
    os.chdir(directory)
    os.environ.update(environment)  # beside what loading has set (the AWS client's own data path)
    importlib.reload(importlib.import_module(SETTINGS))
    sys.argv[:] = arguments  # in place: some keep the list itself
    try:
        code = importlib.import_module(CLIENTS[name]).main()
    except SystemExit as ended:
        code = ended.code
    if isinstance(code, str):
        sys.stderr.write(f"{code}\n")
        code = 1
    sys.stdout.flush()
    sys.stderr.flush()
    asked.sendall(str(int(code or 0)).encode())
    os._exit(0)


def serve(address: str) -> None:
    """Fork for every call, until whoever started us closes our input."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # children are reaped by the kernel
    with socket.socket(socket.AF_UNIX) as listener, selectors.DefaultSelector() as events:
        listener.bind(address)
        listener.listen(16)
        sys.stdout.write("loaded\n")
        sys.stdout.flush()
        events.register(listener, selectors.EVENT_READ)
        events.register(sys.stdin, selectors.EVENT_READ)
        while all(key.fileobj is listener for key, _ in events.select()):
            asked, _ = listener.accept()
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                listener.close()
                answer(asked)
            asked.close()


if __name__ == "__main__":
    here = sys.argv[1]
    sys.argv[:] = ["openstack"]  # what it calls itself is decided while it loads
    load()
    serve(here)
