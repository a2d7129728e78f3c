"""Translation of desired state into namespaces, devices, addresses, rules and files.

The results are plain values. `networkd.agent` defines the *machine* and *host* namespaces.
"""
