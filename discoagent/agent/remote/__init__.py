"""Other datacenters: the views of their data, and the gateway that connects them."""
