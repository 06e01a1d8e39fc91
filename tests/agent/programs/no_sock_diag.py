"""An agent whose kernel has no sock_diag(7). Importing this module has that effect too."""

from discoagent.agent.command import main
from discoagent.system import socket_owner

socket_owner.NETLINK_SOCK_DIAG = 31  # no protocol has this number

if __name__ == "__main__":
    main()
