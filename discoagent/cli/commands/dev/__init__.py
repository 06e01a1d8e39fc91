"""`dev`: a temporary cluster on this machine."""
