"""The configuration, which the agent and the doors read from the same files.

config       files, environment and flags, merged and validated
settings     all keys, and how the value of each is parsed
join         the entries `beacon` and `exec=COMMAND` of `join`
policy       the table `[policy]`: what local users may do
datacenters  the tables `[remote]` and `[gateway]`
"""
