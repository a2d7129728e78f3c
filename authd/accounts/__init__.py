"""Projects as AWS IAM accounts.

Their users, groups and roles have only the permissions that their policies grant.
"""
