"""The table of all implemented actions. Importing it loads every handler."""

from __future__ import annotations

from importlib import import_module

from ringstack.services.ec2.actions.base import Action

MODULES = (
    "tags",
    # Compute and storage
    *("catalog", "images", "instances", "key_pairs", "launch", "volumes"),
    # Networking
    *("vpcs", "routing", "addresses", "interfaces", "security_groups"),
    # Launch templates
    "launch_templates",
    # Instance profiles
    "instance_profiles",
)
ACTIONS: dict[str, Action] = {
    name: action
    for module in MODULES
    for name, action in import_module(f"ringstack.services.ec2.actions.{module}").ACTIONS.items()
}
