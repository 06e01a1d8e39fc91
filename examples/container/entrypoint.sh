#!/bin/sh
# Runs a command in a container, and registers it with the agent of the host while it runs. This is
# for an agent that cannot see the container's processes; otherwise use `discoctl run`. The registration
# is a lease: it expires LEASE seconds after the last renewal.
#
#   docker run --volume /run/discoagent:/run/discoagent --group-add "$(getent group discoagent | cut -d: -f3)" \
#       --env SERVICE=web --env PORT=8080 --env ADDRESS=10.0.0.5 IMAGE entrypoint.sh COMMAND...
#
# ADDRESS and PORT are those at which other hosts reach the container. Mount the directory, not the
# socket, because a restarted agent creates a new socket.
set -eu

service=${SERVICE:?the name to register}
id=${ID:-$(hostname)}
lease=${LEASE:-10}

keep_registered() {
    # A registration is finished first. `$!` is the last `sleep`, or the command before there is one.
    trap '[ "$!" = "$child" ] || kill "$!" 2>/dev/null || true; exit 0' TERM
    while true; do
        # Repeated, this renews the lease; if the agent lost its state, it registers again.
        discoctl register "$service" --id "$id" --ttl "${lease}s" \
            ${PORT:+--port "$PORT"} ${ADDRESS:+--address "$ADDRESS"} >/dev/null || true
        sleep "$((lease / 3 + 1))" >/dev/null 2>&1 &
        wait "$!"
    done
}

{ "$@" <&9 9<&- & } 9<&0 # a plain `&` would replace its stdin by /dev/null
child=$!
keep_registered & # before the trap: a subshell that starts with one may lose an early signal
keeper=$!
trap 'kill -TERM "$child" 2>/dev/null || true' TERM INT

code=0
wait "$child" || code=$?
while kill -0 "$child" 2>/dev/null; do # the trap interrupted `wait`
    code=0
    wait "$child" || code=$?
done
last=0 # the exit code, if the shell noticed the end between two waits
wait "$child" 2>/dev/null || last=$?
[ "$last" -eq 127 ] || code=$last
kill -TERM "$keeper" 2>/dev/null || true # it is gone if the signal went to all processes
wait "$keeper" || true
discoctl deregister "$service/$id" >/dev/null || true
exit "$code"
