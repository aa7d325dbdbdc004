# shellcheck disable=SC3013 # dash, bash and BusyBox all have `-ef`.
# The steps of an upgrade on one machine. Arguments: its directory, the step, and those of the step. Each can be repeated.
dir=$1 step=$2 service=$3 level=$4
unit=gantry-$service.service
drop_in=/etc/systemd/system/$unit.d/upgrade.conf
umask 022
# A step whose connection was cut may still be running.
if [ -d "$dir" ]; then exec 9<"$dir"; flock 9; fi
options() { systemctl cat "$unit" | sed -n 's/^ExecStart=[^ ]* //p' | grep -v -e --hold-level | tail -n 1; }
restart() { systemctl daemon-reload; systemctl restart "$unit"; }
case $step in
check)
    # `install` reads the settings as the service does. With a packaged unit it copies no binary.
    root=$(mktemp -d); trap 'rm -r "$root"' EXIT
    install -D /dev/null "$root/usr/lib/systemd/system/$unit"
    "$dir/clusterctl" install "$service" --settings "/etc/gantry/$service.conf" --root "$root"
    program=$(systemctl cat "$unit" | sed -n 's/^ExecStart=\([^ ]*\) .*/\1/p' | grep -v "^$dir/" | tail -n 1)
    [ "$program" -ef "$(command -v clusterctl)" ] || { echo "$unit runs $program, but $(command -v clusterctl) comes first in the path" >&2; exit 1; }
    ;;
backup)
    file=$3
    mkdir -p "${file%/*}"; umask 077
    clusterctl --master unix:/run/gantry/rest.sock masters backup --force "$file"
    root=$(mktemp -d -p /var/tmp); trap 'rm -r "$root"' EXIT
    keys=; ! clusterctl --master unix:/run/gantry/rest.sock ca show >/dev/null 2>&1 || keys=--new-ca
    "$dir/clusterctl" masters restore "$file" --name check --data-dir "$root/data" $keys
    ;;
switch)
    touch "$dir/$service"; mkdir -p "${drop_in%/*}"
    printf '[Service]\nExecStart=\nExecStart=%s %s --hold-level %s\n' "$dir/clusterctl" "$(options)" "$level" >"$drop_in.new"
    sync "$dir" "$drop_in.new"; mv "$drop_in.new" "$drop_in"
    [ "/proc/$(systemctl show --value -p MainPID "$unit")/exe" -ef "$dir/clusterctl" ] || restart
    ;;
unswitch)
    rm -f "$drop_in"; rmdir "${drop_in%/*}" 2>/dev/null || true
    restart; rm -f "$dir/$service"
    ;;
crashes) systemctl show --value -p NRestarts "$unit" ;;
finalize)
    program=$(readlink -f "$(command -v clusterctl)")
    touch "$dir/final"; install -m 755 "$dir/clusterctl" "$program.part"
    sync "$dir" "$program.part"; mv "$program.part" "$program"; sync "${program%/*}"
    ;;
clean) rm -rf "$dir" ;;
esac
