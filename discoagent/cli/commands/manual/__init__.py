"""`manual`: its pages, their layout in a terminal, and the search."""
