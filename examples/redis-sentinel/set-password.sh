#!/bin/bash
# Lets all members accept the password on standard input besides the old one, and has them use it with each other.
set -euo pipefail

password=$(head -n 1)
if [[ -z $password ]]; then
  echo 'Give the new password on standard input. Nothing was changed.' >&2
  exit 1
fi

# Arguments: the last word of a command, the port, and the other words.
tell_all() {
  local member
  for member in ${GANTRY_MEMBERS//,/ }; do
    printf %s "$1" | redis-cli -e -x -h "$member" -p "${@:2}" >/dev/null
  done
}

tell_all ">$password" 6379 acl setuser default
tell_all ">$password" 26379 acl setuser default
tell_all "$password" 6379 config set masterauth
tell_all "$password" 26379 sentinel set redis auth-pass
tell_all "$password" 26379 sentinel config set sentinel-pass
echo 'Both passwords work. Now set REDIS_PASSWORD, and run clusterctl compose up.'
