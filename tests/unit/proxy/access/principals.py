"""Test principals, and helpers that build access requests and policies."""

from __future__ import annotations

import json

from core.aws.principal import ANONYMOUS, Principal
from proxy.access.decision import AccessRequest, decide

OWNER = Principal("AUTH_own", "id-olga", "olga", operator=True, reader=True)
READER = Principal("AUTH_own", "id-rita", "rita", reader=True)
OTHER_OPERATOR = Principal("AUTH_other", "id-sam", "sam", operator=True, reader=True)
OTHER_READER = Principal("AUTH_other", "id-gus", "gus", reader=True)
ANONYMOUS_USER = ANONYMOUS
ADMINISTRATOR = Principal("AUTH_third", "id-ada", "ada", administrator=True)
PRINCIPALS = {
    "owner": OWNER,
    "reader": READER,
    "stranger": OTHER_OPERATOR,
    "nobody": ANONYMOUS_USER,
}


def access_request(principal, action, key="k", bucket="b", **context):
    """Return an access request for bucket `b` of AUTH_own.

    A keyword such as `aws_sourceip` sets a condition key.
    """
    condition_values = {
        name.replace("_", ":", 1).replace("_", "-"): (value,) for name, value in context.items()
    }
    is_object_action = "Object" in action or "Multipart" in action
    return AccessRequest(
        principal,
        "s3:" + action,
        "AUTH_own",
        bucket,
        key if is_object_action else "",
        condition_values,
    )


def is_allowed(principal, action, bucket=None, object_=None, **context):
    return decide(access_request(principal, action, **context), bucket or {}, object_).allowed


def statement(effect="Allow", principal="*", action="s3:*", resource=None, **more):
    default_resources = ["arn:aws:s3:::b", "arn:aws:s3:::b/*"]
    return {
        "Effect": effect,
        "Principal": principal,
        "Action": action,
        "Resource": resource or default_resources,
        **more,
    }


def document(*statements, version="2012-10-17"):
    return json.dumps({"Version": version, "Statement": list(statements)})


def policy(*statements):
    """Return the attributes of a bucket with a policy of these statements."""
    return {"s3:policy": document(*statements)}
