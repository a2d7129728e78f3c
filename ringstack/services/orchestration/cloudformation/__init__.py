"""CloudFormation template format and query API, backed by the same stacks as Heat."""
