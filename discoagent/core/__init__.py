"""The protocol, pure: commands and the time go in, effects come out as values. See README.md."""
