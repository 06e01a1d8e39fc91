"""The state of registrations, which both clients share. See `../README.md`."""
