"""The agent: the process that runs on each host.

command         the program `discoagent`: options, signals, exit codes
check_config    `--check-config`, for the agent and the installed doors
next_start      whether the agent would start now, for that and for `doctor`
door_processes  the doors of `--http`, `--dns` and `--xds`, as children of the agent
supervisor      one incarnation after another, for as long as the process runs
incarnation     the parts of one incarnation, connected to each other
settling        when an incarnation declares that it has all entries that continue from the last
driver          the replica with its clock: runs its effects, and ends each turn
effect_log      the log of these effects, and of the peers and messages that are refused
state_log       the log of the peers' states, and of an overload of this agent
keyring         the cluster keys and the node's own
key_storage     the files in the state directory that have these keys
key_files       reads the key files of the cluster and of the WAN
key_rotation    the operations on cluster keys, and their distribution to all agents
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
