#!/bin/sh
# Writes the instances of the service `web` as the backend `web` of haproxy, then runs a command that reloads
# haproxy. `watch` runs this at its start and after each change; haproxy reads both files (-f, twice):
#
#   discoctl watch web --usable -- ./backend.sh /etc/haproxy/web.cfg systemctl reload haproxy
#
set -eu
out=$1
shift

servers=$(discoctl resolve web) || true # without servers haproxy answers 503
{
    echo 'backend web'
    echo '    option redispatch'
    # A server's name may have no brackets. With init-addr, a host name need not resolve.
    [ -z "$servers" ] || echo "$servers" |
        sed -E 's/^\[?([^]]*)]?(.*)/    server \1\2 & check inter 1s init-addr libc,none/'
} >"$out.new"
mv "$out.new" "$out"
exec "$@"
