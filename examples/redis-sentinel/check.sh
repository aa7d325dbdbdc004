#!/bin/bash
# Usage: check.sh primary|health
set -eu
info=$(redis-cli info replication)

# A former primary keeps its role for a while after a partition, but no replica follows it.
is_primary() {
  [[ $info == *role:master* ]] &&
    [[ $GANTRY_MEMBERS != *,* || $info =~ state=online,offset=[0-9]+,lag=[0-3][^0-9] ]]
}

can_take_over() {
  [[ $info == *master_link_status:up* && $info != *slave_priority:0* ]] &&
    [[ $(redis-cli -p 26379 sentinel replicas redis) == *"$GANTRY_MEMBER:6379"* ]]
}

if [[ $1 == primary ]]; then
  is_primary
else
  { is_primary || can_take_over; } && [[ $(redis-cli -p 26379 sentinel ckquorum redis) == OK* ]]
fi
