"""The services that build on the infrastructure, and the assembly and operation of a cloud."""
