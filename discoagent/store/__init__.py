"""The state directory: data that an agent needs after a restart. Begin with `README.md`.

This file imports nothing, so that the configuration can use `rows.py` without loading SQLite.
"""
