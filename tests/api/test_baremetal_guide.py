"""The commands of the bare-metal guide, with real clients and an emulated machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.doc_page import run_page
from tests.support.images import debian_generic_image
from tests.support.labs.metal_lab import client_directory, metal_lab

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_documented_commands_succeed(tmp_path: Path) -> None:
    (tmp_path / "debian.img").symlink_to(debian_generic_image.image())
    with metal_lab(tmp_path) as lab:
        page, tools = "guides/bare-metal.md", client_directory()
        run_page(page, lab, tmp_path, more_blocks_than=6, tools=tools, timeout_s=3000)
