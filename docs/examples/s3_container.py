"""Start Ringstack's image with Testcontainers, store an object and read it back."""

import secrets

import boto3
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import HttpWaitStrategy

secret_key = secrets.token_hex(16)
container = (
    DockerContainer("localhost/ringstack")
    .with_env("RINGSTACK_PROFILE", "storage")
    .with_env("RINGSTACK_ADMIN_ACCESS_KEY", "admin")
    .with_env("RINGSTACK_ADMIN_SECRET_KEY", secret_key)
    .with_env("RINGSTACK_BUCKETS", "uploads")
    .with_exposed_ports(8080)
    .waiting_for(HttpWaitStrategy(8080, "/healthcheck"))
)
with container:
    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://{container.get_container_host_ip()}:{container.get_exposed_port(8080)}",
        region_name="us-east-1",
        aws_access_key_id="admin",
        aws_secret_access_key=secret_key,
    )
    s3.put_object(Bucket="uploads", Key="greeting", Body=b"hello")
    print(s3.get_object(Bucket="uploads", Key="greeting")["Body"].read().decode())
