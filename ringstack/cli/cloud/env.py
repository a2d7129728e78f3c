"""The `ringstack env` command, which prints root credentials for client tools."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import click

from core.errors import Corrupt
from core.installation import Installation, Secrets, identity_url, local_url, object_url
from ringstack.cli.credentials import credentials_of
from ringstack.cli.options import credentials_option
from ringstack.machine import certificate_bundle
from ringstack.machine.certificate import is_served_directly, uses_self_signed_certificate
from ringstack.machine.locate_data_dir import DATA_DIR_VARIABLE


def variables(installation: Installation, secrets: Secrets) -> dict[str, str]:
    """Return the environment variables for OpenStack, S3 and Swift clients."""
    config = installation.config()
    values = _variables(installation, secrets, object_url(config), identity_url(config))
    if "orchestration" in config.without:
        del values["AWS_ENDPOINT_URL_CLOUDFORMATION"]
    if uses_self_signed_certificate(installation, config):
        is_direct = is_served_directly(config, config.public_url, config.api_port)
        if is_direct and certificate_bundle.covers_identity_api(installation, config):
            values["OS_CACERT"] = certificate_bundle.trusted_certificates(installation, config)
        if is_served_directly(config, config.public_object_url, config.object_port):
            values["AWS_CA_BUNDLE"] = certificate_bundle.trusted_certificates(installation, config)
    return values


def local_variables(installation: Installation) -> dict[str, str]:
    """Return client environment variables for Ringstack's own tools on this machine.

    The URLs bypass HTTPS and any front-end proxy. If the stored password is no longer valid,
    `OS_AUTH_TOKEN` and `OS_STORAGE_URL` are added.

    Do not call this from a running event loop.
    """
    config, (secrets, token, problem) = installation.config(), credentials_of(installation)
    identity = config.identity or f"{local_url(config, config.api_port)}/identity"
    url = local_url(config, config.object_port)
    values = _variables(installation, secrets, url, identity)
    if problem and token:
        values |= {"OS_AUTH_TOKEN": token, "OS_STORAGE_URL": f"{url}/v1/{secrets.account}"}
    return values


def _variables(
    installation: Installation, secrets: Secrets, url: str, identity: str
) -> dict[str, str]:
    config = installation.config()
    project, _, user = secrets.user.partition(":")
    return {
        "OS_AUTH_URL": f"{identity}/v3",
        "OS_IDENTITY_API_VERSION": "3",
        "OS_USERNAME": user,
        "OS_PASSWORD": secrets.key,
        "OS_PROJECT_NAME": project,
        "OS_USER_DOMAIN_ID": "default",
        "OS_PROJECT_DOMAIN_ID": "default",
        "OS_REGION_NAME": config.region,
        "AWS_ACCESS_KEY_ID": secrets.access_key,
        "AWS_SECRET_ACCESS_KEY": secrets.secret_key,
        # All clients except older Python ones read this variable first.
        "AWS_REGION": config.region,
        "AWS_DEFAULT_REGION": config.region,
        "AWS_ENDPOINT_URL": url,
        "AWS_ENDPOINT_URL_CLOUDFORMATION": f"{identity.removesuffix('/identity')}/cloudformation",
        "ST_AUTH": f"{url}/auth/v1.0",
        "ST_USER": secrets.user,
        "ST_KEY": secrets.key,
        # Only `swift` reads this name. rclone would apply ST_AUTH_VERSION to OS_AUTH_URL.
        "OS_AUTH_VERSION": "1.0",
        DATA_DIR_VARIABLE: str(installation.data),
    }


def clouds_yaml(values: dict[str, str], demo_password: str) -> str:
    """Return a clouds.yaml file for openstacksdk.

    It defines `ringstack` (the administrator), `ringstack-system` and `ringstack-demo`.
    """
    cacert_line = f"    cacert: {values['OS_CACERT']}\n" if "OS_CACERT" in values else ""
    return "clouds:\n" + "".join(
        f"  {name}:\n"
        "    auth:\n"
        f"      auth_url: {values['OS_AUTH_URL']}\n"
        f"      username: {json.dumps(user)}\n"
        f"      password: {json.dumps(password)}\n"
        f"      user_domain_id: {values['OS_USER_DOMAIN_ID']}\n"
        f"{scope}"
        f"{cacert_line}"
        f"    region_name: {values['OS_REGION_NAME']}\n"
        "    identity_api_version: 3\n"
        for name, user, password, scope in (
            (
                "ringstack",
                values["OS_USERNAME"],
                values["OS_PASSWORD"],
                scope_of_project(values["OS_PROJECT_NAME"]),
            ),
            (
                "ringstack-system",
                values["OS_USERNAME"],
                values["OS_PASSWORD"],
                "      system_scope: all\n",
            ),
            ("ringstack-demo", "demo", demo_password, scope_of_project("demo")),
        )
    )


def scope_of_project(name: str) -> str:
    """Return the YAML lines that scope a cloud to a project in the default domain."""
    return f"      project_name: {json.dumps(name)}\n      project_domain_id: default\n"


def _collect_certificates(installation: Installation) -> None:
    """Refresh the bundle of the nodes' certificates, and warn if it is incomplete."""
    try:
        missing_nodes = certificate_bundle.refresh_bundle(installation, installation.config())
    except (OSError, Corrupt) as error:  # The files of a cloud that root runs belong to root.
        text = f"cannot collect the certificates of the other nodes ({error}): try sudo"
        click.echo(f"ringstack: {text}", err=True)
        return
    for name in missing_nodes:
        click.echo(
            f"ringstack: node {name} does not respond. If it has a self-signed certificate from an "
            "earlier release, the CA file lacks it: run this command again when the node is up",
            err=True,
        )


@click.command()
@credentials_option
@click.option(
    "--format",
    "form",
    type=click.Choice(["sh", "clouds.yaml", "json"]),
    default="sh",
    show_default=True,
)
def env(data: Path, *, form: str) -> None:
    """Print credentials for the openstack, aws and swift clients."""
    installation = Installation(data)
    secrets, _, problem = credentials_of(installation)
    config = installation.config()
    if config.cluster_listen and uses_self_signed_certificate(installation, config):
        _collect_certificates(installation)
    values = variables(installation, secrets)
    if problem:
        click.echo(f"ringstack: {problem}", err=True)
    if form == "json":
        click.echo(json.dumps(values, indent=2))
    elif form == "clouds.yaml":
        click.echo(clouds_yaml(values, secrets.demo_key or secrets.key), nl=False)
    else:
        for name, value in values.items():
            click.echo(f"export {name}={shlex.quote(value)}")
