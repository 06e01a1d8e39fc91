#!/bin/sh
# Writes the instances of the service `web` as an upstream of nginx, for `proxy_pass http://web;`, then runs
# a command that reloads nginx. `watch` runs this at its start and after each change:
#
#   discoctl watch web --usable -- ./upstream.sh /etc/nginx/conf.d/web-upstream.conf nginx -s reload
#
set -eu
out=$1
shift

# nginx refuses a file with a host name that does not resolve.
resolvable() {
    while read -r server; do
        case ${server%:*} in
        \[*) ;;
        *[!0-9.]*) getent ahosts "${server%:*}" >/dev/null || {
            echo "$server does not resolve: it is left out" >&2
            continue
        } ;;
        esac
        echo "$server"
    done
}

servers=$(discoctl resolve web | resolvable)
[ -n "$servers" ] || servers='127.0.0.1:1 down' # nginx answers 502
{
    echo 'upstream web {'
    echo "$servers" | sed 's/.*/    server &;/'
    echo '}'
} >"$out.new"
mv "$out.new" "$out"
exec "$@"
