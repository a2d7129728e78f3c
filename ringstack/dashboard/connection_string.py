"""The connection string of a database instance, for the console and the CLI. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

Resource = Mapping[str, Any]


def address_of(instance: Resource) -> str:
    """Return an instance's public address, or else its private one, or "" if it has none yet."""
    addresses = sorted(
        instance.get("addresses", ()),
        key=lambda entry: (entry["type"] != "public", ":" in entry["address"]),
    )
    return str(addresses[0]["address"]) if addresses else ""


def default_login(users: Sequence[Resource]) -> tuple[str, str]:
    """Return the first user that has a database and that database, or else the root user and ""."""
    logins = ((user["name"], entry["name"]) for user in users for entry in user["databases"])
    return next(logins, (users[0]["name"] if users else "root", ""))


def connection_string(instance: Resource, user: str, database: str, ca_file: str = "") -> str:
    """Return a URI without a password that requires TLS, or "" if the instance has no address.

    With `ca_file`, the client also verifies the server's certificate. The parameters are those of
    libpq for PostgreSQL, and those of MySQL's URIs for MariaDB.
    """
    if not (address := address_of(instance)):
        return ""
    if instance["datastore"]["type"] == "postgresql":
        scheme, database = "postgresql", database or "postgres"
        tls = "sslmode=verify-full&sslrootcert=" if ca_file else "sslmode=require"
    else:
        scheme = "mysql"
        tls = "ssl-mode=VERIFY_IDENTITY&ssl-ca=" if ca_file else "ssl-mode=REQUIRED"
    host = f"[{address}]" if ":" in address else address
    authority = f"{quote(user, safe='')}@{host}:{instance['port']}"
    return f"{scheme}://{authority}/{quote(database, safe='')}?{tls}{quote(ca_file)}"
