"""The table of the key manager."""

from typing import Annotated, Literal, TypedDict

from core.sql.table import Id, Indexed, Name, column, define_table, new_metadata


class Acl(TypedDict):
    """The `read` ACL of an entity. Without `project_access`, the entity is private."""

    users: list[str]
    project_access: bool
    created_us: int
    updated_us: int


class ContainedSecret(TypedDict):
    """A secret in a container."""

    secret_id: str
    name: str


Kind = Literal["secret", "container"]


class EntityRow(TypedDict):
    """A secret or a container. `type` is a secret's `secret_type`, or a container's `type`.

    `payload` is the encrypted base64 text of the payload. If the payload is a PKCS#12 bundle
    without a password, `bundle_pem` is its encrypted conversion to PEM.
    """

    id: Id
    kind: Annotated[Kind, column(16)]
    project_id: Indexed
    creator_id: str
    name: Name | None
    type: str
    acl: Acl | None
    created_us: int
    updated_us: int
    expires_us: int | None
    algorithm: Name | None
    bit_length: int | None
    mode: Name | None
    content_type: str | None
    payload: bytes | None
    bundle_pem: bytes | None
    user_metadata: dict[str, str]
    secrets: list[ContainedSecret]


metadata = new_metadata()
entity = define_table("secret_entity", metadata, EntityRow)
