"""Tests of the injection of mutants."""

from __future__ import annotations

import pytest

from sim import mutant_patches
from sim.block import mutant_patches as block_patches
from sim.injection import inject
from sim.plane import mutant_patches as plane_patches
from sim.plane.mutants import MUTANTS

PATCHES = {**mutant_patches.PATCHES, **block_patches.PATCHES, **plane_patches.PATCHES}


@pytest.mark.parametrize("name", sorted(PATCHES))
def test_mutant_replaces_existing_functions_and_is_removed_after_a_failure(name: str) -> None:
    def functions() -> set[object]:
        return {vars(patch.owner)[patch.name] for patch in PATCHES[name]}

    def fail() -> None:
        with inject(PATCHES, {name}):
            assert functions().isdisjoint(originals)
            raise InterruptedError

    originals = functions()
    with pytest.raises(InterruptedError):
        fail()
    assert functions() == originals


def test_every_control_plane_mutant_is_implemented() -> None:
    assert plane_patches.PATCHES.keys() == MUTANTS.keys()
