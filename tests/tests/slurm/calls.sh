#!/bin/bash
# What workflow tools and people call. Slurm and Gantry must print the same.
# shellcheck disable=SC2016 # Jobs expand their own variables.
exec 2>&1
mkdir work && cd work || exit
export SBATCH_PARTITION=lab
show() { echo "\$ $*"; "$@"; echo "exit $?"; }
reaches() {
    for _ in $(seq 600); do
        [ "$(sacct -nXP -o State -j "$1" | cut -d' ' -f1 | xargs)" = "$2" ] && return
        sleep 0.2
    done
    sacct; exit 1
}
cat >job.sh <<'END'
#!/bin/bash
#SBATCH -J first --mem=64M # a comment
#SBATCH -t 1-2:03
#SBATCH -n 1 --cpus-per-task=1 --no-requeue --signal B:USR2@30

#SBATCH --output='%x %4j%%.out' -e %J.err
echo "$@" "$GREETING"; echo warning >&2
#SBATCH --too-late
srun --unbuffered --output step-%j-%t.out env
END
GREETING=hello show sbatch -w node1 -J a-rather-long-name job.sh -x 'b c'
show sbatch -w node1 --parsable --mem 64 -t 90 --wrap 'exit 3'
show sbatch -w node1 --parsable --mem 64 -t 5 --wrap 'sleep 600'
reaches 1,2,3 'COMPLETED FAILED RUNNING'
show cat 'a-rather-long-name 0001%.out' 1.err slurm-2.out
grep -E '^SLURM_(JOB_?ID|JOB_NAME|NTASKS|JOB_NUM_NODES|NODEID|JOB_NODELIST|PROCID|LOCALID|CPUS_PER_TASK|MEM_PER_NODE|JOB_PARTITION)=' step-1-0.out | sort
squeue | head -1
sacct | head -2
show squeue -o '%.18i %.9P %.8j %.2t %.6D %10l|%C %m %R'
show sacct -X -o JobID,State,NodeList --parsable2 -j 1 -j 2 -j 3
show sacct -X -o JobID,JobName,Partition,AllocCPUS,State,ExitCode,Timelimit,ReqMem
show sacct -X -o jobname%20,state%-12
show sacct -Xp -b -j 2
show sacct -X --parsable2 --clusters all --noheader --format=JobIdRaw,State --starttime 2020-01-01T00:00 --endtime now --name wrap
show scancel 3
reaches 3 CANCELLED
until [ -z "$(squeue -h)" ]; do sleep 0.2; done
squeue --noheader -o '%i %t' -t all -p lab -u "$(id -un)" | sort
squeue --format='%i|%T' --states=all --noheader --name wrap | sort
show scancel 3
show sacct -o JobID,State --parsable2 -j 999
squeue -j 999 >/dev/null 2>&1; echo "exit $?"
show sbatch -w node1 --mem 64 --array 0-5%1 --wrap 'env | grep ^SLURM_ARRAY | sort; [ $SLURM_ARRAY_TASK_ID = 0 ] || sleep 600'
reaches 4 'COMPLETED RUNNING PENDING'
show cat slurm-4_0.out
show sacct -X -o JobID,State,NodeList --parsable2 -j 4
show scancel 4_3
show squeue -o '%i %t %F %K %l'
show squeue -h -r -o %i -t PD
show scancel 4
srun -p lab --mem 64 sh -c 'echo $SLURM_PROCID; exit 4' 2>/dev/null; echo "exit $?"
