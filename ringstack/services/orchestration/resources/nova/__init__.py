"""The `OS::Nova::*` resource types."""
