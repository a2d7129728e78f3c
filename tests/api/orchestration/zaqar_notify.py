"""Reports a software deployment's result through Zaqar, in place of `heat-config-notify`.

It runs in the environment of Heat's tests. The argument is the deployment's JSON file, and the
standard input is the result.
"""

import json
import sys
from pathlib import Path

from keystoneauth1.identity import v3
from keystoneauth1.session import Session
from zaqarclient.queues.v2.client import Client

inputs = {
    entry["name"].removeprefix("deploy_"): entry["value"]
    for entry in json.loads(Path(sys.argv[1]).read_text())["inputs"]
}
login = {name: inputs[name] for name in ("auth_url", "user_id", "password", "project_id")}
session = Session(v3.Password(**login))
endpoint = session.get_endpoint(service_type="messaging", region_name=inputs["region_name"])
queue = Client(endpoint, session=session).queue(inputs["queue_id"])
queue.post({"body": json.load(sys.stdin), "ttl": 600})
