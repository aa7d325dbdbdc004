#!/bin/sh
# Holds ADDRESS on INTERFACE of one machine whose ingress is ready. PEERS are the addresses of all machines in the cluster.
set -eu
for peer in $PEERS; do
    if ip -o address show to "$peer" | grep -q .; then own=$peer; else others="${others:-} $peer"; fi
done
# A machine that is cut off from its peers hears no election, and would hold the address beside them. It yields if another one answers
# for the address. The last machine alive keeps it.
cat >/etc/keepalived/connected.sh <<END
curl -s --parallel --parallel-immediate -m 0.5 $(for peer in $others; do printf 'http://%s/.well-known/gantry-ready ' "$peer"; done) 2>/dev/null |
    grep -q . || arping -qD -c 1 -I $INTERFACE ${ADDRESS%/*}
END
ready="/usr/bin/curl -fsS -m 1 -o /dev/null http://127.0.0.1/.well-known/gantry-ready"
# The app's health check. keepalived may stay in its fault state although both scripts pass, and would then never take the address.
cat >/etc/keepalived/check.sh <<END
[ -e /run/can-hold ] || ! $ready || ! sh /etc/keepalived/connected.sh
END
cat >/etc/keepalived/keepalived.conf <<END
global_defs {
    vrrp_version 3
    enable_script_security
    script_user root
}
vrrp_script ready {
    script "$ready"
    interval 1
    timeout 3
    fall 2
}
vrrp_script connected {
    script "/bin/sh /etc/keepalived/connected.sh"
    interval 2
    timeout 5
}
vrrp_instance edge {
    interface $(ip -o address show to "${own:?PEERS has no address of this machine}" | cut -d ' ' -f 2)
    virtual_router_id 51
    advert_int 0.5
    nopreempt
    garp_master_refresh 1
    unicast_src_ip $own
    unicast_peer {
$(for peer in $others; do echo "        $peer"; done)
    }
    virtual_ipaddress {
        $ADDRESS dev $INTERFACE
    }
    notify_backup "/usr/bin/touch /run/can-hold"
    notify_master "/usr/bin/touch /run/can-hold"
    notify_fault "/bin/rm -f /run/can-hold"
    track_script {
        ready
        connected
    }
}
END
rm -f /run/keepalived.pid /run/vrrp.pid /run/can-hold
exec keepalived --dont-fork --log-console --vrrp
