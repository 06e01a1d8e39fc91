# The package python3 runs this when /usr/bin/python3 has become another version.
if [ "$1" = rtupdate ]; then
  delete_byte_code
  compile
fi
