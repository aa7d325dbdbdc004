#!/bin/bash
# Standard input of `srun` and of `clusterctl run`.
# shellcheck disable=SC2016 # Jobs expand their own variables.
set -eEu
trap 'echo "line $LINENO: $BASH_COMMAND: ${said:-}"' ERR
export SBATCH_MEM_PER_NODE=128
run() { clusterctl run --cpus 0.1 --mem 32 "$@"; }
refused() { if said=$("${@:2}" 2>&1); then false; else grep -qe "$1" <<<"$said"; fi; }
seq 3 >three
head -c 9000000 /dev/urandom >large
mkfifo idle
exec 3<>idle

[ "$(srun wc -l <three)" = 3 ]
[ "$(srun cat <large | cksum)" = "$(cksum <large)" ]
[ "$({ echo 1; sleep 1; echo 2; } | srun -N 2 wc -l | xargs)" = '2 2' ]
[ "$(yes | srun head -n 1)" = y ]
[ "$(srun echo idle <&3)" = idle ]
[ "$(srun wc -l </dev/null)" = 0 ]
sbatch --wait -o inner.out --wrap 'srun wc -l <three; seq 5 | srun -l wc -l'
[ "$(xargs <inner.out)" = '3 0: 5' ]

refused 'would not get' run -- wc -l <three
refused 'would not get' run --no-wait --image none -- wc -l <three
refused 'not g[eo]t this' bash -c 'seq 3 | timeout 60 clusterctl run --cpus 0.1 -- wc -l'
refused 'has not got' bash -c '{ until [ -e up ]; do sleep 0.1; done; echo late; touch sent; } |
    clusterctl run --cpus 0.1 -- "cd $PWD; touch up; until [ -e sent ]; do sleep 0.1; done"'
[ "$(while read -r line; do run -- echo "$line"; done <three | xargs)" = '1 2 3' ]
[ "$(seq 2 | while read -r line; do said=$(run -- echo "$line"); echo "$said"; done | xargs)" = '1 2' ]
{ read -r _; refused 'is not passed on' run -- wc -l; [ "$(xargs)" = '2 3' ]; } <three
[ "$(run -- echo idle <&3)" = idle ]
refused 'is not passed on' bash -c 'clusterctl run --cpus 0.1 -- wc -l <&3; exit $?'
refused 'is not passed on' run -- wc -l <&3
echo '{"id": "count", "run": {"cmd": "wc -l", "cpus": 0.1, "mem": 32, "disk": 0}}' >count.json
{ read -r _; refused 'is not passed on' clusterctl run count.json; refused 'is not passed on' clusterctl run --job count; } <three
[ "$(run -- wc -l </dev/null)" = 0 ]
