"""Tests of OAuth 2.0 client credentials and bearer tokens with keystoneauth."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

import pytest

from tests.support.running_cloud import BIN, RunningCloud

# Logs in with keystoneauth, then sends a request with the resulting headers.
BEARER_SCRIPT = """
import json, sys
from keystoneauth1 import loading, session
import requests
arguments, url = json.loads(sys.argv[1])
plugin = loading.get_plugin_loader("v3oauth2clientcredential").load_from_options(**arguments)
headers = plugin.get_headers(session.Session(auth=plugin))
answer = requests.get(url, headers={"Authorization": headers["Authorization"]}, timeout=30)
print(json.dumps(answer.status_code))
"""


@pytest.mark.slow
def test_application_credential_works_as_oauth_client(cloud: RunningCloud) -> None:
    """The access token works for the identity service and the object store."""
    command = ("openstack", "application", "credential", "create", "oauth", "--secret", "s")
    credential: dict[str, Any] = json.loads(cloud.run(*command, "-f", "json").stdout)
    credential = {name.lower().replace(" ", "_"): value for name, value in credential.items()}
    url = cloud.env["OS_AUTH_URL"]
    client = {
        "auth_url": url,
        "oauth2_endpoint": f"{url}/OS-OAUTH2/token",
        "oauth2_client_id": credential["id"],
        "oauth2_client_secret": "s",
    }
    store = f"{cloud.env['AWS_ENDPOINT_URL']}/v1/AUTH_{credential['project_id']}"
    for address in (f"{url}/auth/catalog", store):
        result = subprocess.run(
            [sys.executable, "-W", "ignore", "-c", BEARER_SCRIPT, json.dumps([client, address])],
            capture_output=True,
            text=True,
            check=False,
            env={"PATH": str(BIN), "HOME": "/nonexistent"},
            timeout=120,
        )
        assert result.returncode == 0, result.stderr[-2000:]
        assert json.loads(result.stdout) in {200, 204}
