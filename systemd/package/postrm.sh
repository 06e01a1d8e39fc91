UNITS=/etc/systemd/system

# Delete a file, and its directory if that is empty then.
delete_with_directory() {
  rm -f "$1"
  rmdir "${1%/*}" 2>/dev/null || true
}

# Delete a directory. A mount point is emptied and stays, and no failure ends the purge.
delete_tree() {
  rm -rf "$1" 2>/dev/null || [ -z "$(find "$1" ! -type d)" ] || say "not all files in $1 could be deleted"
}

purge() {
  delete_tree /etc/discoagent
  delete_tree /var/lib/discoagent
  delete_tree /var/lib/private/discoagent # with DynamicUser=
  for unit in $AGENT $COMPANIONS 'discoagent-register@*.service'; do
    # Links at the top are masks, which stay.
    find $UNITS -mindepth 2 -maxdepth 2 -type l -name "$unit" 2>/dev/null | while read -r link; do
      delete_with_directory "$link"
    done
  done
  # `discoctl install-units` has made the rest.
  delete_with_directory $UNITS/discoagent.service.d/10-owners.conf
  delete_with_directory $UNITS/discoagent-dns.service.d/10-port-53.conf
  rm -f /etc/tmpfiles.d/discoagent.conf
  for program in discoctl discoagent discoagent-http discoagent-dns discoagent-xds discoagent-containers; do
    [ "$(readlink /usr/local/bin/$program)" != /usr/bin/$program ] || rm /usr/local/bin/$program
  done
}

if [ "$1" = purge ] && has_other_installation; then
  say "this host runs another installation, so its configuration and state were not deleted"
elif [ "$1" = purge ]; then
  purge
fi
if { [ "$1" = remove ] || [ "$1" = purge ]; } && is_booted; then
  systemctl daemon-reload || true
fi
