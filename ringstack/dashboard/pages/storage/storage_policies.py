"""Storage policies of the object store, described for users that create a bucket."""

from __future__ import annotations

from typing import Any, NamedTuple

from ringstack.dashboard.request_context import PageRequest, Reply, raise_for_status


class StoragePolicy(NamedTuple):
    """Storage policy with a short `label` and a description of its costs and benefits."""

    name: str
    label: str
    trade_off: str


async def list_storage_policies(context: PageRequest) -> dict[str, StoragePolicy]:
    """Return the policies in Swift's `/info` by name, starting with the default policy."""
    response = await context.console.objects.call("GET", "/info", headers={})
    reply = Reply(response.status, response.headers, response.json())
    entries = raise_for_status("The object store", reply).body["swift"]["policies"]
    entries.sort(key=lambda entry: not entry.get("default"))
    return {entry["name"]: _describe(entry) for entry in entries}


def _describe(entry: dict[str, Any]) -> StoragePolicy:
    name, kind = entry["name"], entry.get("policy_type")
    if kind == "replication":
        replicas = entry["replicas"]
        label = f"Replicated, {replicas} {'copy' if replicas == 1 else 'copies'}"
        return StoragePolicy(name, label, f"Fastest. Uses {replicas} GB per GB stored.")
    if kind == "erasure_coding":
        data, parity = entry["ec_num_data_fragments"], entry["ec_num_parity_fragments"]
        trade_off = (
            f"Uses {(data + parity) / data:.3g} GB per GB stored in large files, but needs more "
            f"CPU. Each file can lose {parity} of its {data + parity} fragments."
        )
        return StoragePolicy(name, f"Erasure-coded, {data}+{parity}", trade_off)
    return StoragePolicy(name, name, "")
