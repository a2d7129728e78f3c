"""The `AWS::*` resource types."""
