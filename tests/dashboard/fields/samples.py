"""Valid values for the console's form fields, by route.

Each text or file field needs a sample. A select, radio button or checkbox needs one only if no
other option is valid in the baseline.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from ringstack.dashboard.pages.compute.server_request import NEW_KEY
from tests.dashboard.api_setup import PUBLIC_KEY
from tests.support.services.console_harness import PASSWORD
from tests.support.tls_certificates import self_signed


class Sample(NamedTuple):
    """The values of one field.

    Attributes:
        changed: The value that must have an effect. None tries the form's other options.
        baseline: The value in the baseline submission. None keeps the page's value.
        needs: The values that a dependent field needs in order to take effect. Without them, the
            form must still use the field or reject it with a message.
        replaces: The fields that the user must clear in order to use the changed value.
        superseded_by: The field that takes precedence, and is therefore left empty.
        repeated_in: The field in which the user repeats the value.
        is_refused: True if the service may refuse `changed`, so it only has to reach the API.
        is_verified: True if the field has only one valid value, so `changed` must be rejected.
    """

    changed: str | None = None
    baseline: str | None = None
    needs: Mapping[str, str] = {}
    replaces: tuple[str, ...] = ()
    superseded_by: str = ""
    repeated_in: str = ""
    is_refused: bool = False
    is_verified: bool = False


DIRECTORY = "$DIRECTORY"  # Stands for the test's temporary directory.
UPLOAD_NAME = "upload.txt"
TEMPLATE = """heat_template_version: 2018-08-31
parameters:
  text: {type: string, default: a}
  secret: {type: string, default: a, hidden: true}
  number: {type: number, default: 1}
  flag: {type: boolean, default: false}
  document: {type: json, default: {}}
  choice: {type: string, default: a, constraints: [allowed_values: [a, b]]}
  choices: {type: comma_delimited_list, default: a, constraints: [allowed_values: [a, b]]}
  network: {type: string, default: own1, constraints: [custom_constraint: neutron.network]}
resources:
  nothing: {type: OS::Heat::None}
outputs:
  file: {value: {get_file: upload.txt}}
"""
OTHER_TEMPLATE = TEMPLATE.replace("nothing", "other")
POLICY = """{"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:%s",
    "Resource": "arn:aws:s3:::files/*"}]}"""
RULES = '[{"local": [{"user": {"name": "{0}"}}], "remote": [{"type": "other"}]}]'
NAME, TEXT = Sample("other", "sample"), Sample("other")
NEW_PASSWORD = "another-long-password"
ALARM = {
    "name": NAME,
    "threshold": Sample("7", "5"),
    "minutes": Sample("20", "10"),
    "query": Sample("up == 0"),
    "email": Sample("ops@example.org"),
    "url": Sample("https://example.org/hook"),
    "description": TEXT,
    **dict.fromkeys(("on_ok", "on_missing", "repeat"), Sample(needs={"email": "a@example.org"})),
}
STACK = {
    "name": NAME,
    "template": Sample(OTHER_TEMPLATE, TEMPLATE),
    "template_file": Sample(OTHER_TEMPLATE, replaces=("template",)),
    "files": NAME,
    "kept_file": Sample(superseded_by="files"),
    "timeout": Sample("5"),
    "parameter.text": TEXT,
    "secret.secret": TEXT,
    "parameter.number": Sample("2"),
    "parameter.document": Sample('{"a": 1}'),
}
MEMBER = {
    "name": NAME,
    "password": Sample(NEW_PASSWORD),
    "kind": Sample(needs={"name": "team"}),
}
RENAME = {"new_name": TEXT}
# The service refuses a certificate, unless the protocol is TERMINATED_HTTPS.
LISTENER = {"port": Sample("8082", "8081"), "certificate": Sample(is_refused=True)}
SERVER, OTHER_SERVER = self_signed("a.example.org"), self_signed("b.example.org")
BUCKET = "/bucket/{bucket}"
SAMPLES: dict[str, dict[str, Sample]] = {
    "GET /activity": {
        "user": Sample("demo"),
        "project": Sample("demo"),
        "from": Sample("2020-01-01"),
        "to": Sample("2020-01-01"),
    },
    "GET /request": {"id": NAME},
    "GET /search": {"q": Sample("web", "data")},
    "GET /users": {"part": Sample("ali")},
    "GET /why": {"object": Sample("files/b", "files/a")},
    f"GET {BUCKET}": {"begins": Sample("a")},
    f"GET {BUCKET}/versions": {"begins": Sample("g")},
    f"GET {BUCKET}/access": {
        "template": Sample("inbox", "readers"),
        "project": Sample("c" * 32, "b" * 32),
        "below": TEXT,
    },
    "POST /login": {
        "name": Sample("demo", "admin", is_verified=True),
        "password": Sample("wrong", PASSWORD, is_verified=True),
        "new": Sample(f"{NEW_PASSWORD}2", NEW_PASSWORD),
        "domain": Sample("wrong", is_verified=True),
    },
    "POST /account": {
        "old": Sample("wrong", PASSWORD, is_verified=True),
        "password": Sample(f"{NEW_PASSWORD}2", NEW_PASSWORD, repeated_in="again"),
        "again": Sample("wrong", NEW_PASSWORD, is_verified=True),
    },
    "POST /ring/devices": {
        "directory": Sample(f"{DIRECTORY}/disk2", f"{DIRECTORY}/disk1"),
        "node": Sample(is_refused=True),  # The harness has no addresses for the other nodes.
        "zone": Sample("7"),
        "weight": Sample("50"),
    },
    "POST /ring/device/{device}/weigh": {"weight": Sample("50", "70")},
    "POST /buckets": {"name": NAME},
    f"POST {BUCKET}/folder": {"name": NAME},
    f"POST {BUCKET}/move": {
        "name": NAME,
        "destination": Sample("other", "sample"),
        "merge": Sample(baseline="yes", needs={"name": "two", "destination": ""}, is_verified=True),
    },
    f"POST {BUCKET}/share": {"duration": Sample("2", "1")},
    f"POST {BUCKET}/access/open": {"below": TEXT},
    f"POST {BUCKET}/access/policy": {"policy": Sample(POLICY % "PutObject", POLICY % "GetObject")},
    f"POST {BUCKET}/lifecycle/add": {
        "below": TEXT,
        "days": Sample("7", "5"),
        "old_days": Sample("7"),
        "newest": Sample("2", needs={"old_days": "7"}),
        "uploads": Sample("7"),
    },
    f"POST {BUCKET}/protection/lock": {
        "mode": Sample("COMPLIANCE", needs={"mode": "GOVERNANCE", "period": "1"}),
        "period": Sample("2", needs={"mode": "GOVERNANCE", "period": "1"}),
        "unit": Sample(needs={"mode": "GOVERNANCE", "period": "1"}),
    },
    f"POST {BUCKET}/protection/encryption": {"key": Sample("other", needs={"method": "aws:kms"})},
    f"POST {BUCKET}/version/retain": {"until": Sample("2099-01-02", "2099-01-01")},
    f"POST {BUCKET}/version/remove": {"bypass": Sample(baseline="yes", is_verified=True)},
    f"POST {BUCKET}/replication/add": {"destination": Sample("gone", "lost"), "prefix": TEXT},
    f"POST {BUCKET}/replication/add-target": dict.fromkeys(
        ("name", "url", "bucket", "access_key", "secret_key", "ca"), NAME
    ),
    f"POST {BUCKET}/website/serve": {"index": TEXT, "error": TEXT},
    f"POST {BUCKET}/website/allow": {"origin": Sample("https://b.test", "https://a.test")},
    "POST /keys": {
        "name": NAME,
        "scope": Sample("all", "chosen", replaces=("bucket", "more_buckets")),
        "more_buckets": Sample("locked", ""),
        "bucket": Sample(baseline="files"),
        "expires": Sample("2099-01-01"),
    },
    "POST /credentials": {"name": NAME},
    "POST /servers": {
        "name": NAME,
        "count": Sample("2"),
        "outside": Sample(is_refused=True),  # The default network may have no router.
        "public_key": Sample(PUBLIC_KEY, needs={"key": NEW_KEY}),
        "disk_size": Sample("2"),
        "delete_volume": Sample(needs={"disk_size": "2"}),
        "user_data": TEXT,
        "user_data_file": TEXT,
    },
    "POST /server/{server}/rename": RENAME,
    "POST /server/{server}/image": {"name": TEXT},
    "POST /key-pairs": {"name": NAME},
    "POST /key-pairs/import": {
        "import_name": NAME,
        "public_key": Sample(f"{PUBLIC_KEY} other", PUBLIC_KEY),
        "public_key_file": Sample(f"{PUBLIC_KEY} other", replaces=("public_key",)),
    },
    "POST /flavors": {
        "name": NAME,
        "vcpus": Sample("2", "1"),
        "ram": Sample("128", "64"),
        "disk": Sample("2", "1"),
    },
    "POST /volumes": {"name": TEXT, "size": Sample("2")},
    "POST /volume/{volume}/rename": RENAME,
    "POST /volume/{volume}/snapshot": {"name": TEXT},
    "POST /volume/{volume}/grow": {"size": Sample("3", "2")},
    "POST /volume/{volume}/then": {"name": TEXT, "second": Sample("20", "10")},
    "POST /backups": {"name": TEXT},
    "POST /networks": {"name": NAME, "range": Sample("10.9.0.0/24")},
    "POST /network/{network}/rename": RENAME,
    "POST /network/{network}/subnet": {"range": Sample("10.9.0.0/24", "10.8.0.0/24")},
    "POST /router/{router}/rename": RENAME,
    "POST /security-groups": {"name": NAME},
    "POST /security-group/{group}/rename": RENAME,
    "POST /security-group/{group}/allow": {
        "kind": Sample("Web (HTTP)", needs={"port": "", "kind": "SSH"}),
        "port": Sample("8081", "8080"),
        "source": Sample(replaces=("range",)),
        "range": Sample("192.0.2.0/24", "0.0.0.0/0"),
    },
    "POST /load-balancers": {
        **LISTENER,
        "name": NAME,
        "member_port": Sample("8080", is_verified=True),  # The baseline selects no server.
        "check_path": Sample("/health"),
        "outside": Sample(is_refused=True),  # The default network may have no router.
    },
    "POST /load-balancer/{balancer}/listener": LISTENER,
    "POST /load-balancer/{balancer}/pool": {"name": NAME},
    "POST /pool/{pool}/member": {
        "address": Sample("10.0.1.201", replaces=("server",)),
        "member_port": Sample("8082", "8081"),
    },
    "POST /pool/{pool}/monitor": {"check_path": Sample("/health")},
    "POST /certificates": {
        "name": NAME,
        "chain": Sample(OTHER_SERVER.chain, SERVER.chain),
        "private_key": Sample(OTHER_SERVER.key, SERVER.key),
    },
    "POST /databases": {
        **dict.fromkeys(("name", "database", "user", "password"), NAME),
        "size": Sample("6"),
        "cidrs": Sample("192.0.2.0/24"),
        "public": Sample(is_refused=True),  # The default network may have no router.
    },
    **{
        f"POST /database/{{database}}/{action}": {"name": NAME}
        for action in ("add-database", "backup", "branch", "replica")
    },
    "POST /database/{database}/add-user": {"name": NAME, "password": NAME},
    "POST /database/{database}/grow": {"size": Sample("3")},
    "POST /database/{database}/schedule": {"time": Sample("04:00"), "days": Sample("3")},
    "POST /database/{database}/restore": {
        "name": NAME,
        "time": Sample("2020-01-01T00:00", is_refused=True),
    },
    "POST /machines": {
        "name": NAME,
        **dict.fromkeys(("resource_class", "username", "password", "system_id"), TEXT),
        "address": Sample("https://192.0.2.9"),
        "mac": Sample("52:54:00:12:36:01"),
    },
    "POST /machine/{machine}/add-port": {"mac": Sample("52:54:00:12:36:02", "52:54:00:12:36:03")},
    "POST /machine/{machine}/maintenance": {"reason": TEXT},
    "POST /images": {
        "url": Sample("http://127.0.0.1:1/b/disk.raw", "http://127.0.0.1:1/a/disk.raw"),
        "name": NAME,
        "format": Sample("qcow2", "raw"),
    },
    "POST /image/{image}/share": {"project": Sample("customer", "partner")},
    "POST /stacks": STACK,
    "POST /stack/{stack}/update": STACK,
    "POST /stack/{stack}/preview": STACK,
    "POST /queues": {
        "name": NAME,
        "max_receives": Sample("3", needs={"dead_letter_queue": "/new"}),
    },
    "POST /queue/{queue}/settings": {
        **dict.fromkeys(("VisibilityTimeout", "DelaySeconds"), Sample("7")),
        "ReceiveMessageWaitTimeSeconds": Sample("7"),
        **dict.fromkeys(("MessageRetentionPeriod", "MaximumMessageSize"), Sample("2000")),
        "max_receives": Sample("3"),
    },
    "POST /queue/{queue}/send": {
        "body": NAME,
        "delay": Sample("7"),
        "group": TEXT,
        "deduplication_id": TEXT,
    },
    "POST /queue/{queue}/redrive": {"rate": Sample("7")},
    "POST /alarms": ALARM,
    "POST /alarm/{alarm}/edit": ALARM,
    "POST /people": MEMBER,
    "POST /project/{project}": MEMBER,
    "POST /projects": {"name": NAME},
    "POST /project/{project}/limits": {"*": Sample("77")},
    "POST /user/{user}/password": {"password": Sample(NEW_PASSWORD)},
    "POST /groups": {"name": NAME},
    "POST /group/{group}/add": {"name": Sample("demo", "carol")},
    "POST /providers": {
        "name": NAME,
        "issuer": Sample("https://b.test", "https://a.test"),
        "groups": Sample("staff", "team"),
    },
    "POST /provider/{provider}/add": {"protocol": NAME},
    "POST /mappings": {"name": NAME},
    "POST /mapping/{mapping}": {"rules": Sample(RULES)},
}
