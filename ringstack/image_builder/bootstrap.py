"""The bootstrap of a managed guest, which downloads the agent from the gateway and runs it.

This file is copied into engine images, and uses only the standard library. The agent runs in the
same process, because a second interpreter would take seconds to start under software emulation.
"""

from __future__ import annotations

import http.client
import json
import runpy
import signal
import ssl
import sys
import time
from pathlib import Path

IDENTITY = Path("/run/ringstack/guest.json")
AGENT = IDENTITY.with_name("agent.pyz")
TIMEOUT_S = 30
RETRY_MAX_S = 5.0


def download_agent(identity: dict[str, str]) -> bytes:
    """Return the agent's zipapp. Only the certificate authority of `identity` is trusted."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=identity["ca"])
    address = identity["gateway"].removeprefix("https://")
    connection = http.client.HTTPSConnection(address, timeout=TIMEOUT_S, context=context)
    try:
        headers = {"Authorization": f"Bearer {identity['token']}"}
        connection.request("GET", "/_guest/agent.pyz", headers=headers)
        response = connection.getresponse()
        if response.status != 200:
            raise http.client.HTTPException(f"the gateway returned HTTP {response.status}")
        return response.read()
    finally:
        connection.close()


def main() -> None:
    """Download the agent, retrying without a limit, and run it."""
    for number in (signal.SIGINT, signal.SIGQUIT):  # The shell ignores these in background jobs.
        signal.signal(number, signal.SIG_DFL)
    identity, delay_s = json.loads(IDENTITY.read_text()), 0.25
    while True:
        try:
            AGENT.write_bytes(download_agent(identity))
            break
        except (OSError, http.client.HTTPException) as error:
            sys.stderr.write(f"bootstrap: could not download the agent: {error}\n")
            time.sleep(delay_s := min(2 * delay_s, RETRY_MAX_S))
    sys.argv = [str(AGENT), str(IDENTITY)]
    runpy.run_path(str(AGENT), run_name="__main__")


if __name__ == "__main__":
    main()
