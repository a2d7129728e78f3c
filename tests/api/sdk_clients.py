"""Clients of the OpenStack and AWS SDKs for a running cloud."""

from __future__ import annotations

from typing import Any

import boto3
import openstack
from openstack.connection import Connection

from tests.support.running_cloud import RunningCloud


def connect_as_admin(cloud: RunningCloud) -> Connection:
    """Return an SDK connection as the administrator."""
    env = cloud.env
    return openstack.connect(
        auth_url=env["OS_AUTH_URL"],
        username=env["OS_USERNAME"],
        password=env["OS_PASSWORD"],
        project_name=env["OS_PROJECT_NAME"],
        user_domain_id="default",
        project_domain_id="default",
        region_name=env["OS_REGION_NAME"],
        block_storage_api_version="3",
        block_storage_default_microversion="3.70",
        load_yaml_config=False,
        load_envvars=False,
    )


def client(cloud: RunningCloud, service: str) -> Any:
    env = cloud.env
    return boto3.client(
        service,
        endpoint_url=env["AWS_ENDPOINT_URL"],
        region_name=env["AWS_REGION"],
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
    )


def aws_client(cloud: RunningCloud, service: str) -> Any:
    env = cloud.env
    return boto3.client(
        service,
        endpoint_url=env.get(f"AWS_ENDPOINT_URL_{service.upper()}", env["AWS_ENDPOINT_URL"]),
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
        region_name=env["AWS_DEFAULT_REGION"],
    )
