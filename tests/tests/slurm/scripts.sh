#!/bin/bash
# What batch scripts ask for, call and read. Slurm and Gantry must print the same, on the site that debian_slurm.sh describes.
# shellcheck disable=SC2016 # Jobs expand their own variables.
export LC_ALL=C
mkdir work && cd work && mkdir bin logs elsewhere || exit
# The wording of errors and warnings isn't compared.
exec 3>&2 2>errors
export PATH=$PWD/bin:$PATH WORK=$PWD
program() { { echo '#!/bin/bash'; cat; } >"bin/$1"; chmod +x "bin/$1"; }
program show <<'END'
echo "\$ $*"; "$@"; echo "exit $?"
END
program sorted <<'END'
echo "\$ $*"; "$@" | sort; echo "exit ${PIPESTATUS[0]}"
END
# Prints those of the named SLURM_ variables that are set.
program vars <<'END'
# Gantry always sets it, and Slurm only for a size in --mem.
case ${SLURM_MEM_PER_CPU-}${SLURM_MEM_PER_GPU-}:$SLURM_MEM_PER_NODE in ?*:* | :4096) unset SLURM_MEM_PER_NODE ;; esac
line=$SLURMD_NODENAME
for name; do full=SLURM_$name; [ -v "$full" ] && line+=" $name=${!full}"; done
echo "$line"
END
program await <<'END'
for file; do until [ -e "$file" ]; do ((SECONDS < 120)) || exit; sleep 0.1; done; done
END
program keys <<'END'
job=$(scontrol show job "$1"); shift
for key; do grep -oE "(^| )$key=[^ ]*" <<<"$job"; done | xargs | sed "s|$WORK|WORK|g"
END
eventually() {
    for _ in $(seq 600); do "$@" && return; sleep 0.2; done
    { echo "never: $*"; squeue; cat errors; } >&3; exit 1
}
prints() { [ "$("${@:2}" | sort -u | xargs)" = "$1" ]; }
drain() { eventually prints '' squeue -h; }
files() { for file; do echo "--- $file"; sed "s|$WORK|WORK|g" "$file"; done; }
# submit NAME OPTION...: prints the id of a small job that writes to NAME.out.
submit() { sbatch --parsable --mem=64M -J "$1" -o %x.out -e %x.err "${@:2}"; }
start() { submit "$@" >>submitted || echo "$1 is refused"; }

echo '=== The site'
show sinfo
show sinfo -s
sorted sinfo -N
show sinfo -N -p lab -o '%N %c %m %f %G %T'
show sinfo -h -o '%P|%R|%a|%l|%D|%C|%N'
show scontrol show hostnames 'node[1-2]'
show scontrol show hostname 'b[08-10,3],a,r[1-2]n[5,7]'
show scontrol show hostlist node1,node2,node4

echo '=== Directives'
cat >long.sh <<'END'
#! /bin/bash
# Comments and empty lines don't end the directives.

#SBATCH --job-name="long"
#SBATCH --account="physics"    # it's a comment
#SBATCH  --nodes  1 --ntasks=1 --cpus-per-task=2
##SBATCH --nodes=9
# SBATCH --nodes=9
#SBATCH --partition=gpu,lab
#SBATCH --nodelist=node1
#SBATCH --qos=high
#SBATCH --time 100:0:0
#SBATCH --mem=1gb
#SBATCH --mail-type=START,END,FAIL,INVALID_DEPEND
#SBATCH --mail-user nobody@example.org
#SBATCH --output=logs/%x_${NAME}_%j.out
#SBATCH --error=./logs/%x.%A.%a.err
vars JOB_ID JOBID JOB_NAME JOB_PARTITION JOB_QOS JOB_ACCOUNT CPUS_PER_TASK MEM_PER_NODE SUBMIT_DIR ARRAY_TASK_ID
keys $SLURM_JOB_ID JobId JobName JobState Account QOS Partition TimeLimit NodeList NumNodes NumCPUs NumTasks Command WorkDir
echo complaint >&2
END
cat >short.sh <<END
#!/usr/bin/env bash
#SBATCH -J short -A chemistry -N 1 -n 1 -c 1 -t 20:30 -C fast
#SBATCH -p overridden -o overridden
#SBATCH -p gpu -o ../logs/%x-%N.out
#SBATCH -D $PWD/elsewhere -e $PWD/logs/%x-%j.err
#SBATCH --mem-per-cpu=70mb --mail-type=ALL --requeue
vars JOB_PARTITION JOB_QOS JOB_ACCOUNT MEM_PER_CPU MEM_PER_NODE SUBMIT_DIR
pwd
squeue -h -j \$SLURM_JOB_ID -o '%l %a %q %f'
exit 7
END
cat >login.sh <<'END'
#!/bin/bash -l
#SBATCH --cluster=test --tasks-per-node=1 --mem=64 --time=1-00:00:00 -x node2
#SBATCH --output=logs/both.txt --error=logs/both.txt
shopt -q login_shell && echo "login shell of $SLURM_JOB_NAME on $SLURMD_NODENAME, $SLURM_NTASKS_PER_NODE task"
echo second >&2
echo "third: $GIVEN, ${WORK-no other}"
END
for script in long.sh short.sh; do show sbatch $script; done
show sbatch --export=GIVEN=given login.sh
drain
files logs/*

echo '=== Steps'
cat >steps.sh <<'END'
#!/bin/bash
#SBATCH -N 2 --ntasks-per-node=2 --mem-per-cpu=64M -o steps.out -e steps.err
show scontrol show hostnames
show scontrol show hostnames "$SLURM_JOB_NODELIST"
show srun -o 'task-%j-%s-%t-%n-%N' vars PROCID
show srun -o 'node-%J-%n' -e 'node-%N.err' sh -c 'echo out; echo err >&2'
grep '' task-* node-*
sorted srun -l vars STEP_ID
show srun -n1 -N1 printenv SLURM_NTASKS SLURM_NNODES SLURM_STEP_NUM_NODES
show srun -n1 -N1 -w node2 vars PROCID NODEID LOCALID STEP_NODELIST JOB_NODELIST
sorted srun -n2 --ntasks-per-node=1 -c2 vars PROCID CPUS_PER_TASK CPUS_ON_NODE
printf 'one\ntwo\n' | sorted srun -l cat
echo one | sorted srun -l --input=0 sh -c '[ $SLURM_PROCID != 0 ] || cat'
printf '%s\n' '# rank, command' '0 echo leader' '1-2 echo worker %t %o' '* echo rest %t' >programs.conf
show srun --output programs.txt --ntasks=4 --multi-prog programs.conf
sort programs.txt
(cd elsewhere && LATE=exported sorted srun --cpu-bind=none sh -c 'echo $LATE $(pwd)')
show srun sh -c 'exit $((SLURM_PROCID * 3 % 7))'
show srun -n1 -N1 sh -c 'kill -TERM $$'
show srun -n1 -N1 no-such-program
show srun sh -c '[ $SLURM_PROCID != 0 ] || exit 3; sleep 0.5; echo survives'
srun --kill-on-bad-exit=1 sh -c '[ $SLURM_PROCID != 3 ] || exit 3; exec sleep 600' || echo 'one task ends the others'
show srun -n5 true
show srun -N3 true
echo 'Four steps at once:'
for i in 1 2 3 4; do srun --exact -n1 -N1 sh -c "touch met$i; await met1 met2 met3 met4 && vars" & done | sort
# MPICH finds the nodes in the variables, and starts its proxies with srun. The names of the nodes don't resolve.
sorted timeout 60 mpirun.mpich -genvnone -localhost 127.0.0.1 -np 4 sh -c 'echo $PMI_RANK $SLURMD_NODENAME'
END
sbatch steps.sh
sbatch -n1 --mem=64M -o turns.out -e turns.err <<'END'
#!/bin/sh
for i in 1 2; do srun --exclusive -n1 sh -c 'echo begins; sleep 0.5; echo ends' & done
wait
srun sh -c 'touch first; await second' &
await first
show srun --overlap touch second
wait
END
drain
files steps.out turns.out

echo '=== Variables'
program sizes <<'END'
vars NTASKS NPROCS NTASKS_PER_NODE TASKS_PER_NODE JOB_CPUS_PER_NODE CPUS_ON_NODE CPUS_PER_TASK MEM_PER_NODE MEM_PER_CPU \
    JOB_NODELIST NNODES PROCID LOCALID NODEID GTIDS STEP_ID STEP_NUM_TASKS STEP_NODELIST JOB_DEPENDENCY \
    GPUS GPUS_ON_NODE GPUS_PER_NODE GPUS_PER_TASK CPUS_PER_GPU MEM_PER_GPU JOB_GPUS
END
shapes=(
    '-w node1' '-w node1 -n 2 --mem=64M' '-w node1 --ntasks-per-node=2 --mem=64M' '-w node1 -c 2 --mem-per-cpu=64'
    '-w node1 --exclusive --mem=64M' '-w node1 --mem=0'
    '--constraint=fast --nodes=2 --ntasks=1 --mem=64M' '-C fast --cpus-per-gpu=2 --mem-per-gpu=64mb'
    '--gres=gpu:2 --mem=64M' '--gres=gpu:a100:2 --mem=64M' '-N 1 --gpus=2 --gpus-per-node=2 --mem=64M' '-n 2 --gpus-per-task=1 --mem=64M'
    '-G 2 --cpus-per-gpu=2 --mem-per-gpu=64mb'
    '-N 2 --mem=64M' '-N 2 --ntasks-per-node 2 --mem=64M' '-N 2 -n 4 -c 2 --mem=64M'
)
for i in "${!shapes[@]}"; do
    read -ra options <<<"${shapes[i]}"
    sbatch -Q "${options[@]}" -o "shape$i.out" -e "shape$i.err" --wrap 'sizes; srun -l sizes | sort' || echo refused >"shape$i.out"
done
# How these four tasks are divided is the scheduler's choice.
start divided -N 2 -n 4 --wrap 'vars NTASKS NPROCS NTASKS_PER_NODE NNODES; srun vars STEP_NUM_TASKS JOB_QOS | sort -u'
drain
for i in "${!shapes[@]}"; do echo "--- ${shapes[i]}"; cat "shape$i.out"; done
files divided.out

echo '=== Signals and dependencies'
program listen <<'END'
for signal in USR1 USR2; do trap "echo $1 gets $signal; touch $1.$signal" $signal; done
[ "$1" = task ] || srun listen task &
touch "$1.ready"
until [ -e go ]; do sleep 0.1; done
wait
END
good=$(submit good -w node1 -t 10 bin/listen script)
bad=$(submit bad -w node2 -t 10 --wrap 'await go; exit 3')
await script.ready task.ready
scancel --signal=USR1 "$good"; await task.USR1
scancel -b -s USR2 "$good"; await script.USR2
ids() { sed -E "s/\b$good\b/GOOD/g; s/\b$bad\b/BAD/g"; }
report='if [ -e go ]; then echo late; else echo early; fi; echo "${SLURM_JOB_DEPENDENCY-unset}"'
waiting=$(submit ok-good -t 5 --dependency=afterok:"$good" --wrap "$report")
eventually prints '(Dependency) node1 node2' squeue -h -o %R
# Without the date, and the columns of the id, the user and the elapsed time.
squeue -l | sed -n 2p
squeue -l | tail -n +3 | cut -c 19-37,47-55,67- | sort
squeue -h -j "$waiting" -o '%T %r %R %E' | ids
keys "$waiting" JobState Reason Dependency | ids
start started -d "after:$good" --wrap "$report; touch started"
start ok-bad -d "afterok:$bad" --wrap "$report"
start ok-both -d "afterok:$good:$bad" --wrap "$report"
start ok-either -d "afterok:$good?afterok:$bad" --wrap "$report"
start any-bad -d "afterany:$bad" --wrap "$report"
start notok-good -d "afternotok:$good" --wrap "$report"
start notok-bad -d "afternotok:$bad,afterok:$good" --wrap "$report"
start good -o singleton.out -d singleton --wrap "$report"
array=$(submit element --array=1-2 -o %x_%A_%a.out --wrap 'await go; echo $SLURM_ARRAY_TASK_ID; [ $SLURM_ARRAY_TASK_ID = 1 ]')
start ok-array -d "afterok:$array" --wrap true
start ok-element -d "afterok:${array}_1" --wrap true
start notok-array -d "afternotok:$array" --wrap true
start any-array -d "afterany:$array" --wrap "cat element_${array}_1.out element_${array}_2.out"
await started
touch go
drain
sort good.out
files started.out singleton.out ok-*.out any-*.out notok-*.out | ids
# Slurm lists a job that never became eligible only if it is asked for by id.
outcomes() { sacct -nXP -j "1,2,$good,$bad,$waiting,$array,$(paste -sd, submitted)" -o JobName,State,ExitCode | sed 's/ by [0-9]*//' | sort; }
accounted() { [ "$(outcomes | grep -cE 'COMPLETED|FAILED|CANCELLED')" = 20 ]; }
eventually accounted
outcomes

echo '=== Refusals'
for option in --partition=none --constraint=none --nodelist=none --gres=gpu:none:1 --gres=gpu:3 --mem=1T --dependency=sometime:1; do
    show sbatch -Q "$option" --wrap true
done
# For these Slurm exits with 255, and Gantry with 2.
for option in --time=soon --no-such-option; do sbatch $option --wrap true || echo "$option is refused"; done
