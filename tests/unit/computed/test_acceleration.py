"""Tests that KVM detection is cached once per boot of the machine."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from computed.agent.acceleration import KVM, detect_accelerator, read_cached_accelerator
from core.real import boot_id


def test_detected_accelerator_is_cached(tmp_path: Path) -> None:
    """The result is cached only if the KVM device was accessible."""
    cache_file = tmp_path / "cache" / "accelerator"
    accelerator = asyncio.run(detect_accelerator(cache_file))
    assert accelerator in {"kvm", "qemu"}
    kvm_accessible = os.access(KVM, os.R_OK | os.W_OK)
    assert read_cached_accelerator(cache_file, boot_id().decode()) == (
        accelerator if kvm_accessible else ""
    )


@pytest.mark.parametrize(
    ("text", "found"),
    [("now kvm", "kvm"), ("now qemu", "qemu"), ("before kvm", ""), ("now rocket", ""), ("", "")],
)
def test_cache_is_valid_only_for_the_current_boot(tmp_path: Path, text: str, found: str) -> None:
    """Malformed or stale cache contents are ignored."""
    (tmp_path / "known").write_text(text)
    assert read_cached_accelerator(tmp_path / "known", "now") == found
