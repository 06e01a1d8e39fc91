"""`discoagent-xds`: the services as endpoints, for gRPC channels and Envoy.

__main__      the program
bootstrap     the configuration that leads gRPC to the door. Pure
server        the listening socket, and the wiring
transport     gRPC's streams over HTTP/2, and the bounds on connections and buffers
dispatcher    gives requests and changes to the sessions, and sends their responses
session       what one stream has subscribed to, what it was sent, and what is due
catalog       a name -> the encoded endpoints of its service
retention     the instances that stay while the agent knows too little of other nodes
reports       the log of what is refused
name_reports  the log of names without a service, and of instances that are left out
messages      the requests and resources of xDS as bytes. Pure
versions      the note for the next door in the version of a response. Pure
protobuf      Protobuf's wire format. Pure
limits        the bounds, and the error that ends a stream

`manual/grpc.md` has the rules. The few fields are encoded here, because the generated classes of
xDS take over 100 MiB of files and need grpcio. The tests parse all resources with those classes.
"""
