"""The health checks of this node's own entries.

`state.py` computes the state from outcomes, `schedule.py` orders the checks; both are pure.
`tcp_check.py`, `exec_check.py`, `http_check.py`, `grpc_check.py` and `port_check.py` run one check
each, `checker.py` runs all of them on the agent's event loop. `command.py` runs a command,
`spawning.py` starts it, and `process_reaper.py` and `group_killer.py` end it with the agent.
`targets.py` decides where checks may connect, and `host_names.py` looks up their hosts.
`connector.py` has the connections of HTTP and gRPC, and `http_request.py`, `http_response.py` and
`grpc_call.py` have their messages. `scripts.py` explains why a program cannot be run.
"""
