# Runs in a chroot, and makes a Debian system boot in qemu and accept the tests' key.
set -e
echo machine >/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 machine\n' >/etc/hosts
# The image has the resolver of the machine that built it.
echo 'nameserver 10.0.2.3' >/etc/resolv.conf
echo '/dev/vda / ext4 defaults 0 0' >/etc/fstab
cat >/etc/systemd/network/qemu.network <<END
[Match]
Driver=virtio_net

[Network]
Address=10.0.2.15/24
Gateway=10.0.2.2
LinkLocalAddressing=no
END
systemctl --quiet enable systemd-networkd
ssh-keygen -q -t ed25519 -N '' -f /root/key
install -D -m 600 /root/key.pub /root/.ssh/authorized_keys
