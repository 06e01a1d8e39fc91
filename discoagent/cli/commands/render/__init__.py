"""`render`: configuration files from templates."""
