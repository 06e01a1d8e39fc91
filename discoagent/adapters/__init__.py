"""Adapters for the libraries that applications use. Each module imports only its own library."""

from discoagent.system.releases import warn_if_mixed

warn_if_mixed()
