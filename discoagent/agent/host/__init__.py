"""The host as the kernel reports it: credentials, processes, and the lifetimes of entries."""
