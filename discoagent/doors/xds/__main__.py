"""`discoagent-xds` as a program."""

import click

from discoagent.doors.command import command
from discoagent.doors.xds.bootstrap import bootstrap

main = command(
    "xds",
    text="""Tell gRPC channels and Envoy the instances that the agent on this host knows.

    A gRPC application dials xds:///web for the service web. It needs this variable:

    export GRPC_XDS_BOOTSTRAP_CONFIG="$(discoagent-xds --print-bootstrap)"
    """,
    own_options=[
        click.option(
            "--print-bootstrap",
            is_flag=True,
            help="Print the JSON that leads gRPC to this door, and exit.",
        )
    ],
    prints={"print_bootstrap": lambda loaded: bootstrap(loaded.door.listen)},
)

if __name__ == "__main__":
    main()
