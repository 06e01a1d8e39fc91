"""`broadcast` and `listen`: messages on topics."""
