"""A real agent for the tests of an application."""

from discoagent.testing.agent import Agent

__all__ = ["Agent"]
