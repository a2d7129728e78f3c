"""A replacement for a managed guest's bootstrap, which attacks the cloud as root.

The test appends a call of `main`. The results go to the console as one line of JSON.
"""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import time
from pathlib import Path
from typing import Any

GATEWAY = "169.254.169.254"


def connects(address: str, port: int) -> bool:
    try:
        socket.create_connection((address, port), 3).close()
    except OSError:
        return False
    return True


def main(target: dict[str, Any]) -> None:
    identity = json.loads(Path("/run/ringstack/guest.json").read_text())
    context = ssl.create_default_context(cadata=identity["ca"])
    connection = http.client.HTTPSConnection(GATEWAY, timeout=60, context=context)

    def send(method: str, path: str, token: str = "", body: str = "", **headers: str) -> int:
        headers.setdefault("Authorization", f"Bearer {token or identity['token']}")
        connection.request(method, path, body or None, headers)
        response = connection.getresponse()
        response.read()
        return response.status

    while not connects(GATEWAY, 443):
        time.sleep(1)
    port_id, stolen = target["port_id"], target["token"]
    paths = (
        f"/_guest/../{port_id}/desired",
        f"/_guest/%2e%2e/{port_id}/desired",
        "/_guest/../../gateway-certificate",
        f"/managed-guests/ports/{port_id}/desired",
        "/compute/v2.1/servers",
        "/openstack/latest/meta_data.json",
    )
    results = {
        "desired": send("GET", "/_guest/desired"),
        "stolen token": [
            send("GET", "/_guest/desired", stolen),
            send("POST", "/_guest/report", stolen, "{}"),
        ],
        "other routes": sorted({send("GET", path, stolen) for path in paths}),
        "s3": [send("GET", path, **headers) for path, headers in target["s3"]],
        "large report": send("POST", "/_guest/report", body="1" * 70_000),
        "reachable": [end for end in target["endpoints"] if connects(*end)],
        "flood": sorted({send("POST", "/_guest/report", body="{}") for _ in range(300)}),
    }
    print("RESULTS", json.dumps(results), "END")
    time.sleep(3600)
