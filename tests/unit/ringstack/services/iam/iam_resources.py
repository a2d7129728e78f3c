"""IAM requests for managers, roles and session keys."""

from __future__ import annotations

from typing import Any

from tests.support.services.iam_harness import IamHarness, Key, document_of


def error_code(response: dict[str, Any]) -> str:
    """Return the error code of a response, or "" on success."""
    return str(response.get("Error", {}).get("Code", ""))


def create_manager(harness: IamHarness, name: str) -> Key:
    """Create a project with a manager and return the manager's key."""
    project, user = (
        harness.create("project", name=name)["id"],
        harness.create("user", name=name)["id"],
    )
    roles = {role["name"]: role["id"] for role in harness.admin("GET", "/v3/roles").body["roles"]}
    harness.admin("PUT", f"/v3/projects/{project}/users/{user}/roles/{roles['manager']}")
    path = f"/v3/users/{user}/credentials/OS-EC2"
    credential = harness.admin("POST", path, {"tenant_id": project}).body["credential"]
    return Key(credential["access"], credential["secret"])


def key_of(response: dict[str, Any]) -> Key:
    """Return the temporary key in an STS response."""
    credentials = response["Credentials"]
    return Key(
        credentials["AccessKeyId"], credentials["SecretAccessKey"], credentials["SessionToken"]
    )


def create_role(harness: IamHarness, trusted: str, key: Key | None = None, **more: Any) -> str:
    """Create a role with read access and return its ARN."""
    trust = document_of(Principal={"AWS": trusted}, Action="sts:AssumeRole")
    response = harness.aws("CreateRole", key, RoleName="r", AssumeRolePolicyDocument=trust, **more)
    policy = document_of(Action="s3:GetObject")
    harness.aws("PutRolePolicy", key, RoleName="r", PolicyName="p", PolicyDocument=policy)
    return str(response["Role"]["Arn"])
