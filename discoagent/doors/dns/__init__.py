"""`discoagent-dns`: services by name, for programs that can only look up a host.

__main__   the program
server     the sockets, UDP and TCP
waiting    the queries that wait for lookups or for other datacenters, and their bounds
reports    the log of what is refused, dropped or answered in part
question   a query as bytes -> its question. Pure
cache      the answers that are given again. Pure
responder  a query as bytes -> the answer as bytes. Pure
aliases    the addresses behind instances whose address is a host name. Pure
resolver   lookups by the host's resolver, in threads, and their cache
remote     the hosts behind the names of other datacenters, and behind a failover
forms      what the labels of a name may stand for, and in which datacenter. Pure
reverse    the name of the node or of a service at an address. Pure
zone       the names, and the addresses behind each, changed by each event. Pure
service    the instances of one name, by tag and by id. Pure
targets    the names of nodes as the targets of SRV records. Pure
hosts      the contents of the records of one name, packed. Pure

dnspython parses unusual queries. The answers are packed here: dnspython takes 0.3 ms for 3
addresses, and 260 ms for the 4,000 that fit into one answer by TCP.
"""
