"""`discoagent-dns` as a program."""

from discoagent.doors.command import command

main = command(
    "dns",
    text="""Answer DNS queries for the services that the agent on this host knows.

    Services are names such as web.service.disco.internal. To try it:

    dig @127.0.0.1 -p 8600 web.service.disco.internal SRV
    """,
)

if __name__ == "__main__":
    main()
