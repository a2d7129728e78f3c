"""Volume operations that span several tables or services."""
