#!/bin/sh
# Holds ADDRESS on INTERFACE of one machine whose ingress is ready. PEERS are the addresses of all machines in the cluster.
set -eu
for peer in $PEERS; do
    if ip -o address show to "$peer" | grep -q .; then own=$peer; else others="${others:-} $peer"; fi
done
cat >/etc/keepalived/keepalived.conf <<END
global_defs {
    vrrp_version 3
    enable_script_security
    script_user root
}
vrrp_script ready {
    script "/usr/bin/curl -fsS -m 1 -o /dev/null http://127.0.0.1/.well-known/gantry-ready"
    interval 1
    fall 2
}
vrrp_instance edge {
    interface $(ip -o address show to "${own:?PEERS has no address of this machine}" | cut -d ' ' -f 2)
    virtual_router_id 51
    advert_int 0.5
    nopreempt
    unicast_src_ip $own
    unicast_peer {
$(for peer in $others; do echo "        $peer"; done)
    }
    virtual_ipaddress {
        $ADDRESS dev $INTERFACE
    }
    track_script {
        ready
    }
}
END
rm -f /run/keepalived.pid /run/vrrp.pid
exec keepalived --dont-fork --log-console --vrrp
