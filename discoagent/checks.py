"""`discoagent.Check` under a name that the manual of 0.19.0 lists. It can go after 0.20.0."""

from discoagent.model.check import Check

__all__ = ["Check"]
