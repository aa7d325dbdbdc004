#!/bin/bash
# What people ask every day, and what a job finds in its environment. Slurm and Gantry must print the same, on the site that
# debian_slurm.sh describes.
# shellcheck disable=SC2016 # Jobs expand their own variables.
export LC_ALL=C
mkdir work && cd work || exit
# The wording of errors and warnings isn't compared.
exec 3>&2 2>errors
unset TMPDIR
show() { echo "\$ $*"; "$@"; echo "exit $?"; }
eventually() {
    for _ in $(seq 600); do "$@" && return; sleep 0.2; done
    { echo "never: $*"; squeue; cat errors; } >&3; exit 1
}
prints() { [ "$("${@:2}" | xargs)" = "$1" ]; }
keys() { local text; text=$(cat); for key; do grep -oE "(^| )$key=[^ ]*" <<<"$text"; done | xargs; }
submit() { sbatch -Q --mem=64M -t 5 -J "$1" -o %x.out "${@:2}"; }
hold='until [ -e go ]; do sleep 0.1; done'

echo '=== Versions'
for command in sbatch srun salloc squeue sinfo sacct scontrol; do $command --version | sed -E 's/^slurm[-a-z]* [0-9]+[.][0-9]+[.][0-9]+$/slurm/'; done | uniq

echo '=== Reasons'
submit first --gres=gpu:1 --comment=mine -A physics --wrap "echo \$SLURM_JOB_GPUS; $hold"
eventually test -s first.out
submit second --gres=gpu:a100:1 --wrap "echo \$SLURM_JOB_GPUS; $hold"
eventually test -s second.out
cat first.out second.out
submit third --gres=gpu:2 --wrap true
submit fourth --gres=gpu:2 --wrap true
submit array -w node1 -a 0-1%1 --wrap "$hold"
eventually prints 'Resources Priority JobArrayTaskLimit None None None' squeue -h -o %r
show squeue -o '%i|%T|%B|%r|%R|%b|%k|%c|%n'
show squeue -O JobID,Name,State,Reason,BatchHost,tres-per-node,TimeLimit,NumCPUs,NumNodes,tres-alloc:50 -j 1,3
show squeue -O 'jobid:6,name:.8,state:|,reason:10x' -j 1,4
show squeue -w node2 -o %i
show squeue -A physics -o %i
squeue --start | cut -c 1-37,47-49,70-76

echo '=== Machines and partitions'
show sinfo -t idle,mix
show sinfo -h -t alloc -o %N
show sinfo -h -n node1 -o '%N %t'
show sinfo -R
scontrol show node node2 | keys NodeName CPUAlloc CPUTot AvailableFeatures Gres RealMemory AllocMem State Partitions CfgTRES AllocTRES
scontrol show partition gpu | keys PartitionName Default DefaultTime MaxTime Nodes State TotalCPUs TotalNodes TRES
scontrol show config | grep -E '^(AccountingStorageType|DefMemPerCPU|MinJobAge) '
for what in node partition; do scontrol show $what none >/dev/null; echo "exit $?"; done

echo '=== History'
eventually prints 'RUNNING PENDING' sacct -nXP -o State -j 1,3
show sacct -X -o JobID,AllocTRES%45,ReqTRES%45 -j 1,3
sacct -o TotalCPU,CPUTime,CPUTimeRAW,ElapsedRaw,MaxRSS,Reason,WorkDir | head -2
touch go
eventually prints '' squeue -h
eventually prints COMPLETED sacct -nXP -o State -j 4
show sacct -nXP -S now-1hour -N node2 -o JobName,State
sacct -n -S today >/dev/null; echo "exit $?"
sacct -n -S yesterday; echo "exit $?"
sacctmgr -n -s list user root format=account%256 >/dev/null; echo "exit $?"

echo '=== Environment'
report='echo "$TMPDIR ${OUTER-unset} ${LR-unset} ${SLURM_EXPORT_ENV-unset} ${SLURM_GET_USER_ENV-unset} $((SLURM_TASK_PID - $$))"'
for export in ALL NONE LR=0.1 ALL,LR=0.1; do
    OUTER=outer submit exported --wait -w node1 --export=$export --wrap "$report"
    cat exported.out
done
submit steps --wait -w node1 -n 2 -c 2 --wrap 'srun sh -c "echo \$((SLURM_TASK_PID - \$\$))"
    for name in $(env | grep -o "^SLURM_[A-Z_]*" | grep -vx -e SLURM_JOB_ID -e SLURM_CONF); do unset $name; done
    srun -n1 --cpus-per-task=4 --nodes=1 printenv SLURM_JOB_NODELIST'
cat steps.out

echo '=== An array with several machines'
sweep=$(sbatch --parsable --mem=64M -N 2 -a 3,5%1 -o 'sweep-%a.out' --wrap '
    srun sh -c "echo \$SLURMD_NODENAME \$SLURM_ARRAY_TASK_ID \$SLURM_ARRAY_TASK_COUNT" | sort; echo $SLURM_ARRAY_JOB_ID >array-id
    until [ -e again ]; do sleep 0.1; done')
eventually prints "${sweep}_5 JobArrayTaskLimit ${sweep}_3 None" squeue -h -r -o '%i %r' -j "$sweep"
after=$(sbatch --parsable --mem=64M -d "afterok:$sweep" -o after.out --wrap 'cat sweep-3.out sweep-5.out')
touch again
eventually prints 'COMPLETED COMPLETED COMPLETED' sacct -nXP -o State -j "$sweep,$after"
cat after.out
sacct -nXP -o JobID,NNodes,NodeList -j "$sweep" | sed "s/^$(cat array-id)_/SWEEP_/"

echo '=== Allocations'
show salloc -Q -w node2 --mem 64 -n 2 sh -c 'echo $SLURM_JOB_NAME $SLURM_NTASKS $SLURM_JOB_NODELIST; srun -l printenv SLURMD_NODENAME | sort; exit 3'
eventually prints 'FAILED|3:0' sacct -nXP -o State,ExitCode --name interactive
echo 'srun printenv SLURMD_NODENAME | sort' | SHELL=/bin/sh show salloc -Q -N 2 --mem 64
show srun -w node2 --mem 64 --pty sh -c 'tty; exit 4' </dev/null
running=$(sbatch --parsable --mem=64M -w node2 -J entered -o entered.out --wrap 'echo up; sleep 600')
eventually test -s entered.out
show srun --jobid="$running" --overlap printenv SLURM_JOB_NODELIST SLURMD_NODENAME </dev/null | sed "s/=$running /=ID /"
scancel "$running"
