# Boots a Debian container with systemd, sshd and Docker in the current network namespace, and again after each reboot.
# Arguments: its host name, the unpacked system, a directory for its disk, and the key of host and users.
set -e
name=$1 system=$2 disk=$3 key=$4 root=$3/root
mkdir -p "$disk/upper" "$disk/work" "$disk/lib" "$root"
mount -t overlay -o "lowerdir=$system,upperdir=$disk/upper,workdir=$disk/work" machine "$root"
# Docker's storage can't be on an overlay.
cp -a "$system/var/lib/." "$disk/lib"
echo "$name" >"$root/etc/hostname"
echo "127.0.0.1 localhost $name" >"$root/etc/hosts"
ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
: >"$root/etc/machine-id"
install -m 600 "$key" "$root/etc/ssh/test_key"
install -m 644 "$key.pub" "$root/etc/ssh/users"
printf 'HostKey /etc/ssh/test_key\nAuthorizedKeysFile /etc/ssh/users\n' >"$root/etc/ssh/sshd_config.d/test.conf"
for user in ann guest; do chroot "$root" useradd -m -s /bin/bash $user; done
echo 'ann ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ann"
echo 'printf "Welcome, Ann"' >"$root/home/ann/.bashrc"
chroot "$root" systemctl --quiet mask console-getty.service systemd-logind.service systemd-binfmt.service timers.target
# The host's kernel may have only one of the two backends.
case $(iptables --version) in *legacy*) chroot "$root" update-alternatives --quiet --set iptables /usr/sbin/iptables-legacy ;; esac

# Its systemd and Docker get control groups of their own, below ours.
own=gantry-machine-$(cat /proc/sys/kernel/random/uuid)
while IFS=: read -r _ controllers path; do
    hierarchy=/sys/fs/cgroup/${controllers#name=}
    [ -n "$controllers" ] || [ ! -d /sys/fs/cgroup/unified ] || hierarchy=/sys/fs/cgroup/unified
    [ ! -e "$hierarchy$path/cgroup.procs" ] || groups="$groups $hierarchy$path/$own"
done </proc/self/cgroup
# shellcheck disable=SC2016 # The container runs it.
init='for mount in $(grep " cgroup " /proc/mounts | cut -d " " -f 2); do mount -o remount,bind,rw $mount; done; exec /sbin/init'
boot() {
    for group in $groups; do
        mkdir -p "$group"
        for file in cpuset.cpus cpuset.mems; do [ ! -e "$group/$file" ] || cat "$group/../$file" >"$group/$file"; done
        echo 0 >"$group/cgroup.procs"
    done
    SYSTEMD_NSPAWN_API_VFS_WRITABLE=network exec systemd-nspawn --quiet --directory "$root" --machine "$name" --register=no --keep-unit \
        --bind "$disk/lib:/var/lib" --capability CAP_NET_ADMIN --system-call-filter '@keyring bpf' --resolv-conf=off \
        --link-journal=no --console=read-only --kill-signal SIGKILL --network-namespace-path /proc/self/ns/net sh -c "$init"
}
mount -t tmpfs machine /run
trap 'kill $!; wait' TERM
# systemd-nspawn exits with 133 for a reboot.
status=133
while [ $status = 133 ]; do
    boot &
    wait $! && status=0 || status=$?
    # shellcheck disable=SC2086 # It is a list of paths.
    find $groups -depth -type d -delete || true
done
