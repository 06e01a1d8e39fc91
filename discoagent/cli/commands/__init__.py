"""The commands of `discoctl`; `GROUPS` in `cli/app.py` names the module of each.

No `__init__.py` here imports anything, so that one command does not load the others.
"""
