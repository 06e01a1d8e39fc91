"""`discoagent-http` as a program."""

from discoagent.doors.command import command

main = command(
    "http",
    text="""Answer HTTP requests for the services that the agent on this host knows.

    Serves an API of its own, the part of Consul's API that most tools use, targets for Prometheus,
    and a dashboard: http://127.0.0.1:8500/ui
    """,
)

if __name__ == "__main__":
    main()
