"""Shared dependencies of the volume engine."""

from __future__ import annotations

from typing import NamedTuple

from core.env import Env
from store.log_objects import Objects
from volume.keys import KeyStore
from volume.recovery import Recovery
from volume.state_store import StateStore
from volume.tuning import Tuning


class VolumeContext(NamedTuple):
    """The environment, object access, volume states, keys and tuning limits."""

    env: Env
    objects: Objects
    recovery: Recovery
    states: StateStore
    keys: KeyStore
    tuning: Tuning


def create_context(env: Env, objects: Objects, keys: KeyStore, tuning: Tuning) -> VolumeContext:
    """Build a VolumeContext."""
    return VolumeContext(env, objects, Recovery(objects, tuning), StateStore(objects), keys, tuning)
