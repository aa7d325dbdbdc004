# Prints what a machine uses: containers, mounts, Gantry's descriptors and MiB of memory, and MiB of disk.
docker ps -aq | wc -l
wc -l </proc/1/mounts
for pid in $(pgrep clusterctl); do ls "/proc/$pid/fd" || true; done | wc -l
for pid in $(pgrep clusterctl); do cat "/proc/$pid/status" || true; done | awk '/RssAnon/ {sum += $2} END {print int(sum / 1024)}'
df -m --output=used /var/lib | tail -1
