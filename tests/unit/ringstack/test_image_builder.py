"""The image builder on machines that cannot install Debian's kernel."""

from __future__ import annotations

from pathlib import Path

import pytest

from core.errors import Refused
from ringstack.image_builder import image


def test_build_is_refused_without_apt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image, "has_apt", lambda: False)
    with pytest.raises(image.NoDebianPackages, match="ringstack image import"):
        image.ensure_image()


@pytest.mark.parametrize(
    ("lists", "remedy"), [("", "apt-get update"), ("Origin: Ubuntu", "ringstack image import")]
)
def test_remedy_for_a_missing_kernel_depends_on_the_package_lists(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lists: str, remedy: str
) -> None:
    monkeypatch.setattr(image, "run", lambda *words, **_: lists if "indextargets" in words else "")
    with pytest.raises(Refused, match=remedy):
        image.kernel_package(tmp_path)
