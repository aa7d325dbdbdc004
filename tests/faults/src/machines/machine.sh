#!/bin/bash
# The hardware of a Debian machine, which is a container with two disks: one for the system, and one for /var/lib.
#
#   machine mN new [ext4|xfs]    switches it off, and gives it new disks
#   machine mN on                boots it, and again after each reboot
#   machine mN off               cuts its power, which loses what it has not synced
#   machine mN run SCRIPT        runs a script at its console; exits with 99 while it is off
#   machine mN unplug | plug     its cable to the private network
#   machine mN break-disk        makes /var/lib give I/O errors
#   machine mN limit-disk N      allows N writes a second there; 0 lifts the limit
#
# $HOME has the unpacked `system`, and the `key` of hosts and users.
set -eu
name=$1 number=$((${1#m} + 9)) dir=$HOME/machines/$1
root=$dir/root
mkdir -p "$dir"/{root,system,data,journal}
cd "$dir"

is_on() { ! flock --shared --nonblock power true; }
# The disks are mounted only in the namespace of the process that runs the machine.
shut_down() { nsenter --target "$(<pid)" --mount xfs_io -x -c shutdown "$dir/$1" 2>/dev/null || true; }
init_pid() { pgrep --oldest --parent "$(pgrep --parent "$(<pid)" systemd-nspawn)" 2>/dev/null; }

install_system() {
    cp -a "$HOME/system/var/lib/." data
    echo "$name" >"$root/etc/hostname"
    echo "127.0.0.1 localhost $name" >"$root/etc/hosts"
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    echo LLMNR=no >>"$root/etc/systemd/resolved.conf"
    tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
    install -m 600 "$HOME/key" "$root/etc/ssh/test_key"
    install -m 644 "$HOME/key.pub" "$root/etc/ssh/users"
    printf 'HostKey /etc/ssh/test_key\nAuthorizedKeysFile /etc/ssh/users\n' >"$root/etc/ssh/sshd_config.d/test.conf"
    for user in ann guest; do chroot "$root" useradd -m -s /bin/bash $user; done
    echo 'ann ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ann"
    echo 'printf "Welcome, Ann"' >"$root/home/ann/.bashrc"
    chroot "$root" systemctl --quiet mask console-getty.service systemd-logind.service systemd-binfmt.service timers.target
    chroot "$root" systemctl --quiet disable firewalld
    # The host's kernel may have only one of the two backends.
    case $(iptables --version) in *legacy*) chroot "$root" update-alternatives --quiet --set iptables /usr/sbin/iptables-legacy ;; esac
    sync --file-system system data
}

# Arguments: the bridge, the number of the interface, and the network.
connect() {
    ip link add "$1-$name" type veth peer name "eth$2" netns own address "02:67:61:6e:0$2:$number"
    ip link set "$1-$name" master "$1" up
    ip -n own address add "$3.$number/24" dev "eth$2"
    ip -n own link set "eth$2" up
}

disconnect() { for bridge in hub public; do ip link delete "$bridge-$name" 2>/dev/null || true; done; }

# Its control groups. They are at the top, since in version 2 a group with processes passes on no controllers.
list_groups() {
    own=gantry-machine-$(</proc/sys/kernel/random/uuid)
    awk -v own="$own" '$3 == "cgroup2" || $3 == "cgroup" && $4 ~ /blkio|name=systemd/ {print $2 "/" own}' /proc/mounts
}

boot() {
    while read -r group; do mkdir -p "$group" && echo 0 >"$group/cgroup.procs"; done <groups
    SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network exec systemd-nspawn --quiet --directory "$root" \
        --machine "$name" --register=no --keep-unit --bind "$dir/data:/var/lib" --bind "$dir/journal:/var/log/journal" \
        --capability CAP_NET_ADMIN --system-call-filter '@keyring bpf' --resolv-conf=off --link-journal=no --console=read-only \
        --network-namespace-path /run/netns/own /sbin/init
}

case $2 in
new)
    "$0" "$name" off
    kind=${3:-$(blkid -o value -s TYPE data.img || echo ext4)}
    rm -f ./*.img
    truncate -s 8G system.img data.img
    mkfs.ext4 -q -E lazy_journal_init system.img
    "mkfs.$kind" -q data.img
    ;;
on)
    is_on || setsid --fork flock --close power unshare --mount "$0" "$name" powered </dev/null >>console 2>&1
    timeout 120 sh -c "until $0 $name run 'systemctl is-active ssh && docker version' >/dev/null 2>&1; do sleep 1; done" ||
        { tail console; exit 1; }
    ;;
powered)
    echo $$ >pid
    for disk in system data; do mount -o loop $disk.img $disk; done
    findmnt -nro MAJ:MIN "$dir/data" >device
    mkdir -p system/{upper,work}
    mount -t overlay -o "lowerdir=$HOME/system/,upperdir=$dir/system/upper,workdir=$dir/system/work" machine "$root"
    [ -e "$root/etc/ssh/users" ] || install_system
    mount -t tmpfs machine /run
    list_groups >groups
    # systemd-nspawn exits with 133 for a reboot.
    status=133
    while [ $status = 133 ]; do
        ip netns add own
        connect hub 0 10.99.0
        connect public 1 198.51.100
        ip -n own route add default via 198.51.100.1
        (boot) && status=0 || status=$?
        disconnect
        ip netns delete own
        xargs -I GROUP find GROUP -depth -type d -delete <groups || true
    done
    ;;
off)
    while is_on; do
        # In this order nothing is acknowledged, and no unmount writes, after the cut.
        disconnect
        shut_down data
        shut_down system
        kill -KILL "$(init_pid)" 2>/dev/null || true
        flock --wait 2 power true || true
    done
    while [ -n "$(losetup -j data.img; losetup -j system.img)" ]; do sleep 0.2; done
    ;;
run)
    { is_on && init=$(init_pid); } || exit 99
    HOME=/root exec nsenter --target "$init" --all sh -ec "$3"
    ;;
unplug) ip link set "hub-$name" nomaster ;;
plug) ip link set "hub-$name" master hub ;;
break-disk) shut_down data ;;
limit-disk)
    if group=$(grep /blkio/ groups); then
        echo "$(<device) $3" >"$group/blkio.throttle.write_iops_device"
    else
        echo "$(<device) wiops=${3/#0/max}" >"$(<groups)/io.max"
    fi
    ;;
*) exit 2 ;;
esac
