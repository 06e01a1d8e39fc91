"""Adapters for the libraries that applications use. Each module imports only its own library."""
