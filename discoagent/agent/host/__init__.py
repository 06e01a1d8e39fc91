"""The host as the kernel reports it: credentials, processes and ports."""
