#!/bin/sh
# Stands for systemctl in a namespace: starts what a unit says, without its restrictions.
[ "$1" = enable ] || exit 0
unit=/etc/systemd/system/$3.service
value() { sed -n "s/^$1=//p" "$unit"; }
mkdir -p "/run/$(value RuntimeDirectory)"
mkdir -p -m "$(value StateDirectoryMode)" "/var/lib/$(value StateDirectory)"
input=$(value StandardInput)
input=${input#file:}
# The machines share the host's disk. What an agent keeps must not depend on how full that is.
[ "$3" = gantry-agent ] && options=--gc-disk-headroom=0
setsid sh -c "exec $(value ExecStart) ${options:-}" < "${input:-/dev/null}" > "/run/$3.log" 2>&1 &
