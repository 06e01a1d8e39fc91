"""Consul's notations in our terms, for the agent and the doors. Pure."""
