#!/bin/bash
# Starts Sentinel, and then Redis in the role that the Sentinels agree on. Exits if either of them does.
set -eu
trap 'wait; exit' TERM

me=$GANTRY_MEMBER
IFS=, read -ra members <<<"$GANTRY_MEMBERS"
majority=$((${#members[@]} / 2 + 1))
# Hexadecimal escapes make any character safe in a configuration file.
password=\"$(printf %s "$REDISCLI_AUTH" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')\"

query() {
  timeout 2 redis-cli -h "$@" 2>/dev/null
}

# Prints the winner of the latest election that a majority knows. An empty member remembers none, so it needs one more response.
elected() {
  local member views needed=$majority
  [[ -e has-data ]] || ((needed == ${#members[@]})) || needed=$((needed + 1))
  views=$(for member in "${members[@]}"; do
    query "$member" -p 26379 sentinel master redis | paste - - | awk '$1 == "ip" {host = $2} $1 == "config-epoch" {print $2, host}'
  done)
  (($(grep -c . <<<"$views") >= needed)) && sort -n <<<"$views" | tail -n 1 | cut -d ' ' -f 2
}

# A restarted primary may have lost writes, and its replicas would copy that loss. So it resumes only if none can take over.
may_resume() {
  local member info
  for member in "${members[@]}"; do
    [[ $member != "$me" ]] || continue
    info=$(query "$member" info replication persistence keyspace)
    [[ ! $info =~ role:master|slave_priority:[1-9] ]] || return 1
    # Without data, it needs proof that the others have none either.
    [[ -e has-data || ($info == *$'\n'loading:0* && $info != *:keys=*) ]] || return 1
  done
}

# Without this, a member with another password would wait for the whole `start_period`.
for member in "${members[@]}"; do
  if [[ $member != "$me" && $(timeout 2 redis-cli -h "$member" ping 2>&1) == *WRONGPASS* ]]; then
    echo "$member rejects REDIS_PASSWORD. To change the password, first run set-password.sh: see the README" >&2
    exit 1
  fi
done

# Sentinel stores its state in this file. The fixed ID keeps a replaced member from counting as an extra voter.
[[ -s sentinel.conf ]] || cat >sentinel.conf <<EOF
sentinel myid $(sha1sum <<<"$me" | cut -c 1-40)
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel announce-ip $me
sentinel monitor redis ${members[0]} 6379 $majority
sentinel down-after-milliseconds redis 5000
sentinel failover-timeout redis 5000
EOF
sed -i -E '/^(requirepass|user default|sentinel auth-pass|sentinel sentinel-pass) /d' sentinel.conf
printf '%s\n' "requirepass $password" "sentinel auth-pass redis $password" >>sentinel.conf
redis-server sentinel.conf --sentinel &
sentinel=$!

until primary=$(elected) && { [[ $primary != "$me" ]] || may_resume; }; do
  echo 'Waiting for the other members to agree on a primary'
  kill -0 "$sentinel"
  sleep 1
done

cat >/tmp/redis.conf <<EOF
requirepass $password
masterauth $password
appendonly yes
replica-announce-ip $me
replica-priority 0
repl-diskless-sync-delay 0
min-replicas-to-write $((majority - 1))
min-replicas-max-lag 3
EOF
[[ $primary == "$me" ]] || echo "replicaof $primary 6379" >>/tmp/redis.conf
redis-server /tmp/redis.conf &
redis=$!

# Priority 0 keeps Sentinel from promoting this member while it is empty or stale.
until [[ $(query 127.0.0.1 info replication) =~ role:master|master_link_status:up ]]; do
  kill -0 "$sentinel"
  kill -0 "$redis"
  sleep 1
done
touch has-data
sync .
redis-cli config set replica-priority 100 >/dev/null
wait -n
