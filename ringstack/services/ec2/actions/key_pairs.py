"""The actions on key pairs."""

from __future__ import annotations

from functools import partial

from core.errors import Conflict, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import Action, Ec2Request
from ringstack.services.ec2.mapping import key_pairs, records, tags
from ringstack.services.ec2.mapping.ids import KEY_PAIR

FILTERS = {
    "key-name": "KeyName",
    "key-pair-id": "KeyPairId",
    "key-type": "KeyType",
    "fingerprint": "KeyFingerprint",
}


def _summary(key_pair: JsonObject, record: JsonObject) -> JsonObject:
    return {
        "KeyPairId": KEY_PAIR.ec2_id(key_pair["id"]),
        "KeyName": key_pair["name"],
        "KeyFingerprint": record.get("fingerprint")
        or key_pairs.fingerprint_of(key_pair["public_key"]),
        "Tags": tags.tag_list(KEY_PAIR, key_pair, record),
    }


async def _store(request: Ec2Request, public_key: str, fingerprint: str | None) -> JsonObject:
    cloud, name = request.cloud, request.required("KeyName")
    fields = {"name": name, "public_key": public_key}
    try:
        key_pair = await cloud.create(key_pairs.PATH, "keypair", fields, version=key_pairs.VERSION)
    except Conflict:
        raise Refused("InvalidKeyPair.Duplicate", "The keypair already exists") from None
    key_pair["id"] = key_pairs.uuid_of(cloud, key_pair)
    existing = {each["id"] for each in await key_pairs.list_key_pairs(cloud)}
    for uuid, record in (await records.by_uuid(cloud, KEY_PAIR)).items():
        if record.get("user") == cloud.user_id and uuid not in existing:  # Deleted through Nova.
            await records.delete(cloud, uuid)
    await records.update(
        cloud, KEY_PAIR, key_pair["id"], fingerprint=fingerprint, user=cloud.user_id
    )
    await tags.set_tags(cloud, KEY_PAIR, key_pair, request.tags_for(KEY_PAIR))
    return _summary(key_pair, await records.get(cloud, KEY_PAIR, key_pair["id"]))


async def _generate(request: Ec2Request) -> None:
    generate = partial(key_pairs.generate, request.parameters.get("KeyType") or "rsa")
    request.parameters["key"] = await request.service.env.offload(generate)


async def create_key_pair(request: Ec2Request) -> JsonObject:
    """Store a generated key pair. The private key is returned once, and not stored."""
    key = request.parameters["key"]
    return await _store(request, key.public, key.fingerprint) | {"KeyMaterial": key.private}


async def import_key_pair(request: Ec2Request) -> JsonObject:
    """Store a public key."""
    return await _store(
        request, key_pairs.openssh_form(request.required("PublicKeyMaterial")), None
    )


async def describe_key_pairs(request: Ec2Request) -> JsonObject:
    """List the caller's key pairs."""
    cloud, parameters = request.cloud, request.parameters
    existing = await key_pairs.list_key_pairs(cloud)
    references = {*parameters.get("KeyNames", ()), *parameters.get("KeyPairIds", ())}
    for missing in references.difference(*map(_references_of, existing)):
        raise key_pairs.not_found(missing)
    by_uuid, items = await records.by_uuid(cloud, KEY_PAIR), []
    for key_pair in existing:
        if not references or references & _references_of(key_pair):
            details = await cloud.get(key_pairs.path_of(key_pair["name"]), "keypair")
            public_key = key_pair["public_key"]
            item = _summary(key_pair, by_uuid.get(key_pair["id"], {}))
            item["KeyType"] = public_key.split()[0].removeprefix("ssh-")
            item["PublicKey"] = public_key if parameters.get("IncludePublicKey") else None
            items.append(item | {"CreateTime": details["created_at"]})
    return request.describe("KeyPairs", items, "KeyName", FILTERS)


def _references_of(key_pair: JsonObject) -> set[str]:
    return {key_pair["name"], key_pair["id"], KEY_PAIR.ec2_id(key_pair["id"])}


async def delete_key_pair(request: Ec2Request) -> JsonObject:
    """Delete a key pair. As in EC2, deleting a missing key pair succeeds."""
    reference = request.parameters.get("KeyPairId") or request.required("KeyName")
    for key_pair in await key_pairs.list_key_pairs(request.cloud):
        if reference in _references_of(key_pair):
            await request.cloud.request("DELETE", key_pairs.path_of(key_pair["name"]))
            await records.delete(request.cloud, key_pair["id"])
            return {"Return": True, "KeyPairId": KEY_PAIR.ec2_id(key_pair["id"])}
    return {"Return": True}


ACTIONS = {
    "CreateKeyPair": Action(
        create_key_pair, "KeyName KeyType=rsa|ed25519 KeyFormat=pem TagSpecifications", _generate
    ),
    "ImportKeyPair": Action(import_key_pair, "KeyName PublicKeyMaterial TagSpecifications"),
    "DescribeKeyPairs": Action(describe_key_pairs, "KeyNames KeyPairIds IncludePublicKey Filters"),
    "DeleteKeyPair": Action(delete_key_pair, "KeyName KeyPairId"),
}
