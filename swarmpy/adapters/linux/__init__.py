"""Linux networking primitives shared by the data plane adapters: netlink and network namespaces."""
