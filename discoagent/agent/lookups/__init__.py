"""Counts which callers of this host use which services. Nothing is replicated or stored."""
