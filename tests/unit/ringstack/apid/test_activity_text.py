"""Tests of the summaries of audit events."""

from __future__ import annotations

import pytest

from ringstack.apid.operate.activity_text import Reference, is_activity, phrase_of

ID, OTHER = "a" * 32, "b" * 32
NAMES = {Reference("server", ID): "web", Reference("user", ID): "{ann}"}
SUMMARIES = {
    f"compute DELETE /compute/v2.1/servers/{ID}": "Deleted server web",
    f"compute os-stop /compute/v2.1/{OTHER}/servers/{ID}/action": "Stopped server web",
    f"compute os-resetState /compute/v2.1/servers/{ID}/action": "Ran reset state on server web",
    f"compute PUT /compute/v2.1/servers/{ID}/metadata/k": "Changed the metadata of server web",
    "compute DELETE /compute/v2.1/os-keypairs/%7B0%7D": "Deleted key pair {0}",
    f"volume os-extend /volume/v3/{ID}/volumes/{OTHER}/action": "Extended volume bbbbbbbb",
    f"orchestration DELETE /orchestration/v1/{ID}/stacks/shop/{OTHER}": "Deleted stack shop",
    f"identity POST /identity/v3/users/{ID}/password": "Changed the password of user {ann}",
    f"identity PUT /identity/v3/groups/g/users/{ID}": "Added user {ann} to group g",
    "load-balancer DELETE /load-balancer/v2/lbaas/loadbalancers/a": "Deleted load balancer a",
    "operate POST /operate/v1/ring/apply": "Applied the staged ring changes",
    "s3 PutBucketPolicy AUTH_a/photos": "Changed the policy of bucket photos",
    "swift PostContainer AUTH_a/photos": "Changed the settings of bucket photos",
    "iam CreateUser UserName=bob": "Created IAM user bob",
    "cli sweep ": "Ran ringstack sweep",
}


@pytest.mark.parametrize("line", SUMMARIES)
def test_summary(line: str) -> None:
    event = dict(zip(("api", "action", "resource"), line.split(" "), strict=True))
    assert phrase_of(event).summary(NAMES, succeeded=True) == SUMMARIES[line]


@pytest.mark.parametrize(
    ("line", "is_change"),
    [
        ("orchestration POST /orchestration/v1/p/validate", False),
        ("orchestration POST /orchestration/v1/p/stacks/preview", False),
        ("orchestration PATCH /orchestration/v1/p/stacks/shop/id/preview", False),
        ("compute os-getConsoleOutput /compute/v2.1/servers/id/action", False),
        ("orchestration DELETE /orchestration/v1/p/stacks/preview", True),
        ("orchestration PUT /orchestration/v1/p/stacks/preview", True),
        ("orchestration PATCH /orchestration/v1/p/stacks/shop/resources/preview", True),
        ("compute DELETE /compute/v2.1/os-keypairs/validate", True),
        ("s3 PutBucketPolicy AUTH_a/preview", True),
    ],
)
def test_name_of_a_resource_does_not_hide_its_changes(line: str, is_change: bool) -> None:
    event = dict(zip(("api", "action", "resource"), line.split(" "), strict=True))
    assert is_activity(event | {"result": "success"}) == is_change
