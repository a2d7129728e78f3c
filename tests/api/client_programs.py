"""The locations and versions of third-party client programs."""

from __future__ import annotations

import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
ANSIBLE_OPENSTACK_VENV = ROOT / ".venv" / "ansible"
ANSIBLE_OPENSTACK_PACKAGES = ("ansible==11.13.0", "openstacksdk==4.5.0")
PROGRAMS = Path(__file__).parent / "programs"
TOOLS_DIR = Path(tempfile.gettempdir()) / "ringstack-bucket-programs"
PROVIDER_DIR = Path(tempfile.gettempdir()) / "ringstack-stack-programs"
PROVIDER = "github.com/terraform-provider-openstack/terraform-provider-openstack/v3@v3.4.0"
