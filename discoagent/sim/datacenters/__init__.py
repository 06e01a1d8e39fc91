"""Several datacenters in one simulated world: meshes, real federations, and a WAN between them."""
