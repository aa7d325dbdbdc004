# Prints what `Facts` holds, one `KEY VALUE` to a line, and changes nothing. $1 is the directory of an upgrade.
setting() { sed -n "s/^[[:space:]]*$2[[:space:]]*=[[:space:]\"]*\([^[:space:]\"]*\).*/\1/p" "/etc/gantry/$1.conf"; }
[ ! -d "$1" ] || flock "$1" true
echo "hostname $(uname -n)"
echo "arch $(uname -m)"
sed -n 's/^ID_LIKE="\{0,1\}\([^"]*\).*/system \1/p; s/^ID="\{0,1\}\([^"]*\).*/system \1/p' /etc/os-release 2>/dev/null || true
for tool in docker nft ip ss sha256sum; do command -v $tool >/dev/null || echo "lacks $tool"; done
command -v apt-get >/dev/null || command -v dnf >/dev/null || echo "lacks packages"
getconf GNU_LIBC_VERSION 2>/dev/null || true
[ -d /run/systemd/system ] || echo "lacks systemd"
systemctl --quiet is-active systemd-resolved 2>/dev/null || echo "lacks systemd-resolved"
if version=$(timeout 60 docker version --format '{{.Server.Version}}' 2>/dev/null); then echo "docker $version"; else echo "docker-stopped"; fi
[ ! -e /var/snap/docker/current ] || echo "docker-snap"
# The agent's service wants Docker's since 0.6.
if systemctl cat docker.service >/dev/null 2>&1 && ! systemctl --quiet is-enabled docker.service; then
    systemctl show -p Wants gantry-agent 2>/dev/null | grep -q docker.service || echo "docker-not-at-boot"
fi
if LC_ALL=C ufw status 2>/dev/null | grep -q '^Status: active'; then
    echo "firewall ufw"
    LC_ALL=C ufw status | awk '/ALLOW +Anywhere/ { print "allowed " $1 }'
    # Only the verbose list has the ports of a profile such as "Nginx Full".
    LC_ALL=C ufw status verbose | awk '/^Default: allow \(incoming/ || /^Anywhere +ALLOW IN +Anywhere/ { print "rule 1:65535" }
        !/\(v6\)/ && /(ALLOW|LIMIT) IN/ { ports = $1 ~ /[.]/ ? $2 : $1; print "rule " ports; if (!/IN +Anywhere/) print "limited " ports }'
    LC_ALL=C ufw status verbose | grep -qE '^Default: allow \(incoming|(^| )(53[^ ]*|Anywhere) on docker0 +ALLOW' ||
        ip -o -4 address show docker0 2>/dev/null | sed -n 's/.* inet \([0-9.]*\).*/closed-bridge \1/p'
elif firewall-cmd --state >/dev/null 2>&1; then
    echo "firewall firewalld $(firewall-cmd --zone=trusted --query-interface=gantry-wg 2>/dev/null)"
    for port in $(firewall-cmd --list-ports); do echo "allowed $port"; done
    firewall-cmd --list-all | sed 's/ (.*//' | grep -oE 'target: ACCEPT|\<https?\>|port="[0-9-]+" protocol="tcp"|[0-9-]+/tcp' |
        sed 's/^target.*/1-65535/; s/^http$/80/; s/^https$/443/; s/^port="\([^"]*\).*/\1/; s/^/rule /'
    firewall-cmd --list-rich-rules | sed -n 's/.* source .* port="\([0-9-]*\)" protocol="tcp".*/limited \1/p'
elif iptables -w 5 -S INPUT 2>/dev/null | grep -qE -- '-P INPUT DROP|-j (DROP|REJECT)'; then
    echo "iptables"
fi
data=$([ ! -e /etc/gantry/agent.conf ] || setting agent data-dir); data=${data:-/var/lib/gantry-agent}/volumes
while [ ! -e "$data" ]; do data=$(dirname "$data"); done
echo "volumes-on $(df --output=fstype "$data" 2>/dev/null | tail -n 1)"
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
    echo "transfer-port $(setting agent transfer-port)"
    if grep -qE '^[[:space:]]*ingress(-http|-https|-access-log)?[[:space:]]*=[[:space:]"]*[^f[:space:]"]' /etc/gantry/agent.conf; then
        http=$(setting agent ingress-http); https=$(setting agent ingress-https)
        echo "ingress ${http:-0.0.0.0:80}"; echo "ingress ${https:-0.0.0.0:443}"
    fi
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
