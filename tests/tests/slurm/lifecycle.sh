#!/bin/bash
# Warnings, requeues and refusals.
# shellcheck disable=SC2016 # Jobs expand their own variables.
set -eEu
trap 'echo "line $LINENO: $BASH_COMMAND"; sacct; tail ./*.out' ERR
export SBATCH_MEM_PER_NODE=128
eventually() { for _ in $(seq 600); do "$@" && return; sleep 0.1; done; false; }
is() { [ "$(sacct -nP -o State -j "$1" | xargs)" = "$2" ]; }
refused() { if said=$("${@:2}" 2>&1); then false; else grep -qe "$1" <<<"$said"; fi; }

# Only the step is warned: the signal would end the script. If the step starts too late for it, the next attempt gets another.
cat >train.sbatch <<'END'
#!/bin/bash
#SBATCH --time 10 --signal USR1@597 --array 7 -o train.out
grep -qx saved train.out && exec echo resumed
srun sh -c 'trap "echo saved; exit" USR1; sleep 5 & wait'
scontrol requeue $SLURM_JOB_ID
sleep 600
END
refused 'only sbatch' clusterctl run ./train.sbatch
refused 'only sbatch' clusterctl run --workdir . -- bash train.sbatch
refused --dependency sbatch --dependency afterok:1 train.sbatch
refused '--begin, --hold' sbatch --hold --begin 20:00 train.sbatch
refused 'needs srun' sbatch --pty train.sbatch
refused 'no machine other' sbatch -x other train.sbatch
refused 'no machine other' srun -w other true
refused 'no machine that' sbatch -x 'node[1-2]' train.sbatch
refused '9999 CPUs' sbatch -c 9999 train.sbatch
refused 'fewer than 3' srun -N 3 true
[ -z "$(sacct -n)" ]
train=$(sbatch --parsable train.sbatch)

again=$(sbatch --parsable -o again.out --wrap 'echo "start $SLURM_RESTART_COUNT"; sleep 600')
eventually grep -qs start again.out
scontrol requeue "$again"
eventually grep -q 'start 1' again.out
scancel --name wrap
eventually is "$again" CANCELLED
refused 'submit it again' scontrol requeue "$again"

module() { echo "function $*"; }
export -f module
code=0
printf '#!/bin/bash\nmodule load; exit 5' | sbatch --wait -o wait.out || code=$?
[ "$code $(cat wait.out)" = '5 function load' ]
echo 'own=read' >startup
printf '#!/bin/bash -l\nexec srun echo $own' | BASH_ENV=$PWD/startup sbatch --wait -o login.out
grep -qx read login.out
[ "$(umask 077; srun sh -c umask)" = 0077 ]
refused 'clusterctl logs' sbatch --wait -D missing --wrap true

eventually is "$train" COMPLETED
[ "$(grep -xE 'saved|resumed' train.out | xargs)" = 'saved resumed' ]
grep -q 'CANCELLED AT .* DUE TO JOB REQUEUE' train.out

# A job with two machines is requeued by its own script, and by a drain of the other machine.
pair=$(sbatch --parsable -N 2 -o pair.out --wrap '[ "$SLURM_RESTART_COUNT" ] || { scontrol requeue $SLURM_JOB_ID; sleep 600; }
    srun -l sh -c "trap \"echo saved $SLURM_RESTART_COUNT; exit\" TERM; echo attempt $SLURM_RESTART_COUNT; sleep 600 & wait"')
eventually grep -qs '1: attempt 1' pair.out
clusterctl agents drain node2 --deadline 1s
clusterctl agents resume node2
eventually grep -q '1: attempt 2' pair.out
grep -q '1: saved 1' pair.out
scancel "$pair"
eventually is "$pair" CANCELLED
code=0
sbatch --wait -N 2 -o large.out --wrap 'seq 300000 | srun cat | wc -l; exit 6' || code=$?
[ "$code $(cat large.out)" = '6 600000' ]
[ "$(srun -N 2 -l printenv SLURM_NTASKS | sort | xargs)" = '0: 2 1: 2' ]
