"""The state of watches and listeners, which both clients share. See `../README.md`."""
