"""`discoagent-containers`: the containers of Docker or podman as instances of this node.

container   what the engine says about a container. Pure
settings    the instances that its labels and variables ask for. Pure
engine      the client of the engine's API
processes   whether a pid of the engine is the container's process on this host
registrar   the instances of one container at the agent
reconciler  the loop that compares the engine with the agent
server      the program's tasks, its metrics and its answer for `discoctl doctor`

The door stores nothing. An instance has the lifetime of its container's process, so the agent
removes it, and its `ttl` check holds the container's state.
"""
