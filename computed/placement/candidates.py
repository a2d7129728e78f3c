"""Computation of allocation candidates, per resource provider tree. Pure.

The unnumbered request group may be spread over the providers of one tree. Each numbered group must
be satisfied by a single provider. With `isolate`, numbered groups may not share a provider.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from computed.scheduler.filters import Inventory

COMBINATIONS_MAX = 1000


class ProviderSummary(NamedTuple):
    """A resource provider with its inventories, traits and aggregates."""

    id: str
    root_id: str
    parent_id: str | None
    inventories: Mapping[str, Inventory]
    min_units: Mapping[str, int]
    step_sizes: Mapping[str, int]
    traits: frozenset[str]
    aggregates: frozenset[str]


class RequestGroup(NamedTuple):
    """A request group: resources that are requested together, with constraints.

    `required` holds sets of traits, and `member_of` holds sets of aggregate IDs. Every set must be
    satisfied, and any one of its members satisfies it.
    """

    suffix: str
    resources: Mapping[str, int]
    required: tuple[frozenset[str], ...] = ()
    forbidden: frozenset[str] = frozenset()
    member_of: tuple[frozenset[str], ...] = ()
    not_member_of: frozenset[str] = frozenset()
    in_tree: str = ""


class Candidate(NamedTuple):
    """An allocation candidate: one way to satisfy a request within a provider tree.

    Attributes:
        root_id: The ID of the tree's root provider.
        amounts: The amounts to allocate, by provider ID and then by resource class.
        mappings: The IDs of the providers that satisfy each request group, by group suffix.
    """

    root_id: str
    amounts: Mapping[str, Mapping[str, int]]
    mappings: Mapping[str, tuple[str, ...]]


def can_allocate(provider: ProviderSummary, name: str, amount: int) -> bool:
    """Return True if a provider can allocate `amount` of the resource class `name`."""
    inventory = provider.inventories.get(name)
    if inventory is None or amount > inventory.free:
        return False
    step, min_unit = provider.step_sizes.get(name, 1), provider.min_units.get(name, 1)
    return min_unit <= amount <= inventory.max_unit and amount % step == 0


def matches_group(provider: ProviderSummary, group: RequestGroup) -> bool:
    """Return True if a provider meets a group's trait and aggregate constraints."""
    return (
        all(any_of & provider.traits for any_of in group.required)
        and not group.forbidden & provider.traits
        and all(any_of & provider.aggregates for any_of in group.member_of)
        and not group.not_member_of & provider.aggregates
    )


def unnumbered_group_mappings(
    tree: Sequence[ProviderSummary], group: RequestGroup
) -> Iterator[dict[str, str]]:
    """Yield each mapping of class to provider that satisfies the unnumbered group."""
    if group.in_tree and group.in_tree not in {provider.id for provider in tree}:
        return
    traits = frozenset[str]().union(*(provider.traits for provider in tree))
    if not all(any_of & traits for any_of in group.required) or group.forbidden & traits:
        return
    eligible = [provider for provider in tree if not group.not_member_of & provider.aggregates]
    eligible = [
        provider
        for provider in eligible
        if all(any_of & provider.aggregates for any_of in group.member_of)
    ]
    names = sorted(group.resources)
    choices = [
        [
            provider.id
            for provider in eligible
            if can_allocate(provider, name, group.resources[name])
        ]
        for name in names
    ]
    for combination in itertools.islice(itertools.product(*choices), COMBINATIONS_MAX):
        yield dict(zip(names, combination, strict=True))


def providers_for_numbered_group(tree: Sequence[ProviderSummary], group: RequestGroup) -> list[str]:
    """Return the IDs of the providers in a tree that can satisfy a numbered group."""
    if group.in_tree and group.in_tree not in {provider.id for provider in tree}:
        return []
    return [
        provider.id
        for provider in tree
        if matches_group(provider, group)
        and all(can_allocate(provider, name, amount) for name, amount in group.resources.items())
    ]


def find_candidates(
    providers: Sequence[ProviderSummary], groups: Sequence[RequestGroup], *, isolate: bool = False
) -> list[Candidate]:
    """Return all allocation candidates, ordered by provider tree."""
    trees: dict[str, list[ProviderSummary]] = {}
    for provider in providers:
        trees.setdefault(provider.root_id, []).append(provider)
    unnumbered = [group for group in groups if not group.suffix]
    numbered = [group for group in groups if group.suffix]
    results: list[Candidate] = []
    for root_id in sorted(trees):
        tree = trees[root_id]
        options: list[list[dict[str, str] | str]] = [
            list(unnumbered_group_mappings(tree, group)) for group in unnumbered
        ]
        options += [list(providers_for_numbered_group(tree, group)) for group in numbered]
        for choice in itertools.islice(itertools.product(*options), COMBINATIONS_MAX):
            candidate = _candidate(tree, root_id, [*unnumbered, *numbered], choice, isolate=isolate)
            if candidate is not None:
                results.append(candidate)
    return results


def _candidate(
    tree: Sequence[ProviderSummary],
    root_id: str,
    groups: Sequence[RequestGroup],
    choice: Sequence[dict[str, str] | str],
    *,
    isolate: bool,
) -> Candidate | None:
    """Build a candidate from `choice`, which holds the providers chosen for each group.

    Return None if the combined amounts exceed a provider's capacity, or if `isolate` is set and two
    numbered groups share a provider.
    """
    numbered_provider_ids = [selection for selection in choice if isinstance(selection, str)]
    if isolate and len(set(numbered_provider_ids)) != len(numbered_provider_ids):
        return None
    amounts: dict[str, dict[str, int]] = {}
    mappings: dict[str, tuple[str, ...]] = {}
    for group, assignment in zip(groups, choice, strict=True):
        provider_by_class = (
            assignment
            if isinstance(assignment, dict)
            else dict.fromkeys(group.resources, assignment)
        )
        mappings[group.suffix] = tuple(sorted(set(provider_by_class.values())))
        for name, provider_id in provider_by_class.items():
            provider_amounts = amounts.setdefault(provider_id, {})
            provider_amounts[name] = provider_amounts.get(name, 0) + group.resources[name]
    by_id = {provider.id: provider for provider in tree}
    for provider_id, provider_amounts in amounts.items():
        if not all(
            can_allocate(by_id[provider_id], name, amount)
            for name, amount in provider_amounts.items()
        ):
            return None
    return Candidate(root_id, amounts, mappings)
