"""Sources of seeds: the entries `beacon` and `exec=COMMAND` of `join`. Others need none of this.

sources          starts and stops them as the configuration changes
source           what all sources have in common, and what they use of the agent
beacon           the UDP socket
beacon_datagram  the format of a beacon, and its signature (pure)
beacon_schedule  when to send, and when to greet a sender (pure)
listing          the command that prints addresses
"""
