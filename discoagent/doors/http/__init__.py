"""`discoagent-http`: the HTTP door.

server         the routes, and the rules for all requests: access, staleness, errors, metrics
connections    bounds on their number and memory
access         which requests are answered: token, `Host`, `Origin`
api            discoagent's own API, and events as Server-Sent Events
datacenters    its parameters `dc` and `failover`
presence       topics and their metas, also over WebSockets
consul         the part of Consul's API that its clients use
registrations  registers, changes and deregisters instances for the users that send requests
socket_owner   the user of a connection
answers        what all routes share: query, JSON, errors
metrics        the metrics of the agent and of the door
targets        targets for Prometheus, endpoints for Envoy
"""
