#!/bin/bash
# What has no counterpart under Debian's Slurm, or none that its test site shows: what a job used, limits, evictions and numbers.
# shellcheck disable=SC2016 # Jobs expand their own variables.
set -eEu
trap 'echo "line $LINENO: $BASH_COMMAND"; squeue; sacct; tail ./*.out' ERR
export SBATCH_MEM_PER_NODE=128
eventually() { for _ in $(seq 600); do "$@" && return; sleep 0.1; done; false; }
prints() { [ "$("${@:2}" | xargs)" = "$1" ]; }
says() { grep -qe "$1" <<<"$("${@:2}" 2>&1)"; }

# The peak leaves out cached files, and the record outlives the job.
hungry=$(sbatch --parsable --wait --mem 400M -J hungry -A physics --wrap 'head -c 200M /dev/zero >large; head -c 80M /dev/zero | tail >/dev/null')
clusterctl jobs remove "$(sacct -nP -o GantryJob -j "$hungry")"
IFS='|' read -r name account state peak time < <(sacct -nP -S today -o JobName,Account,State,MaxRSS,TotalCPU)
[ "$name $account $state" = 'hungry physics COMPLETED' ]
((${peak%K} > 80 * 1024 && ${peak%K} < 190 * 1024))
[[ $time == 00:??.??? && $time != 00:00.000 ]]
says "job $hungry: hungry" clusterctl runs --since 1h
says FINISHED clusterctl runs "$hungry"
sbatch --wait -d "afterok:$hungry" --wrap true

# Nor does it include the memory of the agent's own program.
clusterctl run --name small -- true
read -r _ _ _ _ _ _ peak < <(clusterctl runs small | grep SUCCESS)
((peak < 16))

# A user's failure is no problem of the cluster.
if sbatch --wait --wrap false; then false; fi
clusterctl status

sbatch --wait -t 2 -n 2 -o env.out --wrap 'echo $((SLURM_JOB_END_TIME - SLURM_JOB_START_TIME)); touch $SLURM_TMPDIR/a
    nproc; srun -n1 -c2 nproc; OMP_NUM_THREADS=3 srun -n1 nproc'
prints '120 1 2 3' cat env.out
echo 'export FROM_PROFILE=yes' >.profile
HOME=$PWD sbatch --wait --export=NONE -o login.out --wrap 'echo $FROM_PROFILE'
prints yes cat login.out
prints "yes $PWD" env HOME="$PWD" clusterctl run --login --mem 64 -- 'echo $FROM_PROFILE $PWD'

# A QOS for the queue evicts nothing, and one with a priority tells its victim why.
clusterctl policies set / --qos short=queue:1 --default-time 10m --max-time 1h
long=$(sbatch --parsable --gres gpu:2 -o long.out --wrap 'echo started; sleep 600')
eventually grep -qs started long.out
sbatch --gres gpu:2 -J usual --wrap 'echo usual >>order'
short=$(sbatch --parsable --gres gpu:2 -J short --qos short --wrap 'echo short >>order')
eventually prints 'usual Priority short Resources' squeue -h -t PD -o '%j %r'
says "job $short: short" clusterctl queue
says 'not enough' squeue -h -j "$short" -O GantryReason:200
prints 'RUNNING 10:00' squeue -h -j "$long" -o '%T %l'
says 'at most 01:00:00' sbatch -t 2:00:00 --wrap true
says '1:00:00' sinfo
sbatch --wait --gres gpu:2 --qos high --wrap true
grep -q 'DUE TO PREEMPTION' long.out
clusterctl stop "$long"
eventually prints 'short usual' cat order

array=$(sbatch --parsable --wait -a 4-5 -o /dev/null --wrap true)
says 'one index' clusterctl stop "${array}_4"
clusterctl logs "${array}_5"

clusterctl agents cordon node2
pair=$(sbatch --parsable -w 'node[1-2]' --wrap true)
eventually prints ReqNodeNotAvail squeue -h -j "$pair" -o %r
says 'need agent node2' clusterctl queue
says 'cordoned .*node2' sinfo -R
