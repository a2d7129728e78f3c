"""The mapping between EC2 and OpenStack resources, shared by the EC2 API and by stacks."""
