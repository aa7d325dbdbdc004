# Removes Gantry from this machine. Arguments: the directory of an upgrade, and `true` to delete volumes and backups too.
# It prints what it keeps. The settings and the binary go last, so it can be repeated.
upgrade=$1 wipe=$2 data=/var/lib/gantry-agent
for unit in gantry-dns gantry-agent gantry-master; do
    if systemctl cat $unit >/dev/null 2>&1; then systemctl --quiet disable --now $unit; fi
done
if [ -e /etc/gantry/agent.conf ]; then
    log=$(clusterctl agent --settings /etc/gantry/agent.conf --remove-tasks 2>&1) || { echo "$log" >&2; exit 1; }
    systemctl kill --signal KILL gantry-agent 2>/dev/null || true
    # A directory that somebody chose may have other files as well.
    kept=$(sed -n 's/^data-dir *= *//p' /etc/gantry/agent.conf | grep -vx $data || true)
    docker images --format '{{.Repository}}:{{.Tag}}' 2>/dev/null | grep -E '^(localhost/gantry-pushed|gantry-remover)' |
        xargs -r docker rmi >/dev/null 2>&1 || true
fi
# `rm` would follow a bind mount into a volume or a directory of the host.
cut -d ' ' -f 2 /proc/mounts | grep -E "^($data/|/run/gantry-parts)" | grep -vx $data/volumes | sort -r |
    while read -r mount; do umount -l "$(printf %b "$mount")"; done
empty() { [ ! -d "$1" ] || find "$1/" -mindepth 1 -maxdepth 1 ! -name "$2" -exec rm -rf {} +; rmdir "$1" 2>/dev/null || true; }
if $wipe; then empty $data/volumes ''; rm -rf /var/backups/gantry; fi
rmdir $data/volumes 2>/dev/null || true
empty $data volumes
empty /var/lib/gantry ''
empty /var/lib/private/gantry ''
[ ! -L /var/lib/gantry ] || rm /var/lib/gantry
for groups in /sys/fs/cgroup /sys/fs/cgroup/*/; do
    find "$groups/gantry" "$groups/system.slice/gantry-agent.service" -depth -type d -delete 2>/dev/null || true
done
rm -rf /etc/gantry "$upgrade" /run/gantry-parts /run/gantry-agents /etc/systemd/system/gantry-master.service* /etc/systemd/system/gantry-agent.service*
rm -f /etc/systemd/system/gantry-dns.service
if dpkg -s gantry >/dev/null 2>&1; then dpkg --purge gantry >/dev/null; fi
if rpm -q gantry >/dev/null 2>&1; then rpm -e gantry; fi
rm -f /usr/local/bin/clusterctl /usr/local/bin/clusterctl.part*
systemctl daemon-reload
systemctl reset-failed gantry-dns gantry-master gantry-agent 2>/dev/null || true
for dir in $data/volumes /var/backups/gantry; do [ ! -e "$dir" ] || echo "$dir"; done
[ -z "$kept" ] || echo "$kept"
