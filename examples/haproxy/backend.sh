#!/bin/sh
# Writes the instances of the service `web` as the backend `web` of haproxy, then runs a command that reloads
# haproxy. `watch` runs this at its start and after each change; haproxy reads both files (-f, twice):
#
#   discoctl watch web --usable -- ./backend.sh /etc/haproxy/web.cfg systemctl reload haproxy
#
set -euf
out=$1
shift

servers=$(discoctl resolve web) || true # without servers haproxy answers 503
{
    echo 'backend web'
    echo '    option redispatch'
    echo '    option allbackups'
    # With init-addr, a host name need not resolve.
    echo '    default-server check inter 1s init-addr libc,none'
    count=0
    for server in $servers; do
        name=$(echo "$server" | tr -d '[]') # a name may have no brackets
        echo "    server $name $server observe layer7 error-limit 3 on-error mark-down rise 5"
        echo "    server all-$count $server backup"
        count=$((count + 1))
    done
    # Errors take out no backup. If half of the servers are out, use those, or the rest would be overrun.
    [ $count = 0 ] || echo "    use-server all-%[rand($count)] if { nbsrv(web) le $((count / 2)) }"
} >"$out.new"
mv "$out.new" "$out"
exec "$@"
