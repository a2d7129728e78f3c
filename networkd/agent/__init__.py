"""Linux network agent, which applies the desired state to a host's kernel.

The *machine* namespace is the initial network namespace of the node. The *host* namespace is the
cloud's own: it holds the bridges, taps and tunnels. Each router and each network's DHCP server has
a further namespace. In identifiers, `space` is the name of a network namespace.
"""
