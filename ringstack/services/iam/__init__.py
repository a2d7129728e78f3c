"""AWS IAM and STS APIs on top of the identity service.

They provide users, groups, roles and temporary keys for bucket access.
"""
