"""The agent: the process that runs on each host.

command         the program `discoagent`: options, signals, exit codes
check_config    `--check-config`, for the agent and the installed doors
next_start      whether the agent would start now, for that and for `doctor`
door_processes  the doors of `--http` and `--dns`, as children of the agent
supervisor      one incarnation after another, for as long as the process runs
incarnation     the parts of one incarnation, connected to each other
driver          the replica with its clock: runs its effects, and ends each turn
keyring         the cluster keys and the node's own, and the distribution of changes
api_server      passes each request of the local API to the part that executes it
local_api/      the local socket: requests are parsed and answered
registry/       this node's own entries: registered, changed, expired
lifetimes       the processes and leases with which these entries end
stored/         what this node stores about them, and when it is written
health/         the health checks of these entries
events/         events for watches, and the log of past events
peers/          the other agents: discovery and replication acknowledgements
join/           `beacon` and `exec=COMMAND`, the sources of seeds; loaded if `join` has one
datacenters     passes requests about other datacenters on, and loads `remote/` at the first one
remote/         other datacenters: the driver of their protocol, views and queries
messaging       the operations `broadcast` and `listen`; it loads `broadcast/` when that is needed
broadcast/      messages on topics: the driver of their protocol, and the answers to listeners
operator/       status, diagnosis, and the log as a stream
host/           processes, credentials and ports, as the kernel reports them
"""
