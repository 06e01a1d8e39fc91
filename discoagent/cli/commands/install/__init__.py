"""`init`, `install-units` and `uninstall-units`: the setup of a host."""
