# Prints what `Facts` holds, one `KEY VALUE` to a line, and changes nothing. $1 is the directory of an upgrade.
setting() { sed -n "s/^[[:space:]]*$2[[:space:]]*=[[:space:]\"]*\([^[:space:]\"]*\).*/\1/p" "/etc/gantry/$1.conf"; }
[ ! -d "$1" ] || flock "$1" true
echo "hostname $(uname -n)"
echo "arch $(uname -m)"
for tool in docker nft ip ss sha256sum; do command -v $tool >/dev/null || echo "lacks $tool"; done
[ -d /run/systemd/system ] || echo "lacks systemd"
systemctl --quiet is-active systemd-resolved 2>/dev/null || echo "lacks systemd-resolved"
timeout 60 docker version >/dev/null 2>&1 || echo "docker-stopped"
ip -o address show scope global up 2>/dev/null | while read -r _ link _ address _; do
    case $link in docker* | br-* | gantry* | virbr* | cni* | lo) ;; *) echo "address ${address%/*}" ;; esac
done
ss -Hlntu 2>/dev/null | while read -r _ _ _ _ address _; do echo "listener $address"; done
if [ -e /etc/gantry/master.conf ]; then
    echo "master $(setting master name)"
    echo "rpc $(setting master rpc)"
    echo "contact $(setting master join)"
elif [ -n "$(find /var/lib/gantry/ /var/lib/private/gantry/ -mindepth 1 -maxdepth 1 ! -name '.*' 2>/dev/null)" ]; then
    echo "old-data $(readlink -e /var/lib/gantry || echo /var/lib/private/gantry)"
fi
if [ -e /etc/gantry/agent.conf ]; then
    echo "agent $(setting agent ip)"
    echo "contact $(setting agent masters)"
elif [ -e /var/lib/gantry-agent/identity.json ]; then
    echo "old-data /var/lib/gantry-agent"
fi
[ ! -e /etc/gantry/first-machine ] || echo "first"
[ ! -e /usr/lib/systemd/system/gantry-agent.service ] || echo "packaged"
if program=$(command -v clusterctl); then
    echo "version $("$program" --version | cut -d ' ' -f 2)"
    echo "program $program"
fi
[ ! -e "$1/clusterctl" ] || echo "staged"
[ ! -e "$1/final" ] || echo "final"
for service in master agent; do [ ! -e "$1/$service" ] || echo "switched $service"; done
echo "time $(date +%s)"
