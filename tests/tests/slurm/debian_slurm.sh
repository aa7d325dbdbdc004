#!/bin/bash
# debian_slurm.sh ROOT COMMAND...: runs a command beside a two-node Slurm with accounting, from packages that are unpacked in ROOT.
# Start it in an empty directory, and in PID, network and UTS namespaces of its own, with which the daemons end.
set -eu
root=$1; shift
plugins=$(echo "$root"/usr/lib/*/slurm-wlm)
export PATH=$root/usr/bin:$root/usr/sbin:$PATH LD_LIBRARY_PATH=$plugins:${plugins%/*} SLURM_CONF=$PWD/slurm.conf
hostname localhost
ip link set lo up
# Without an address besides 127.0.0.1, Slurm resolves no name.
ip address add 127.0.0.2/8 dev lo
mkdir db state spool
# The daemons go by their names.
for name in slurmctld slurmd slurmstepd; do ln -sf $name-wlm "$root/usr/sbin/$name"; done
retry() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.2; done; tail ./*.log >&2; exit 1; }
listens() { (exec 3<>"/dev/tcp/127.0.0.1/$1"); }

mungekey -c -k key
munged -F -f --key-file key --socket "$PWD/munge" --pid-file munge.pid --seed-file seed >munge.log 2>&1 &
# MariaDB deletes the temporary tables that it finds, even those of another server.
TMPDIR=$PWD mariadb-install-db --no-defaults --force --basedir="$root/usr" --datadir="$PWD/db" --innodb-log-file-size=8M >install.log 2>&1 ||
    { cat install.log >&2; exit 1; }
TMPDIR=$PWD mariadbd --no-defaults --user=root --basedir="$root/usr" --datadir="$PWD/db" --socket="$PWD/db/s" --skip-grant-tables \
    --innodb-log-file-size=8M --innodb-flush-log-at-trx-commit=0 >db.log 2>&1 &
printf '%s\n' "AuthInfo=socket=$PWD/munge" "PluginDir=$plugins" SlurmUser=root | tee slurm.conf >slurmdbd.conf
printf '%s\n' DbdHost=localhost "PidFile=$PWD/dbd.pid" StorageType=accounting_storage/mysql StorageHost=127.0.0.1 >>slurmdbd.conf
chmod 600 slurmdbd.conf
cat >>slurm.conf <<END
ClusterName=test
AccountingStoragePass=$PWD/munge
SlurmctldHost=localhost
StateSaveLocation=$PWD/state
SlurmdSpoolDir=$PWD/spool/%n
SlurmctldPidFile=$PWD/ctld.pid
SlurmdPidFile=$PWD/%n.pid
ProctrackType=proctrack/linuxproc
MpiDefault=none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
DefMemPerCPU=1024
DependencyParameters=kill_invalid_depend
MailProg=/bin/true
GresTypes=gpu
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1,bf_interval=1
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageTRES=gres/gpu
NodeName=DEFAULT CPUs=4 RealMemory=4096
NodeName=node1 NodeAddr=127.0.0.1 Port=6821
NodeName=node2 NodeAddr=127.0.0.1 Port=6822 Features=fast Gres=gpu:a100:2
PartitionName=lab Nodes=node[1-2] Default=YES
PartitionName=gpu Nodes=node2
END
# Any device passes for a GPU.
ln -s /dev/null gpu0
ln -s /dev/zero gpu1
echo "NodeName=node2 Name=gpu Type=a100 File=$PWD/gpu[0-1] Flags=nvidia_gpu_env" >gres.conf
echo CgroupPlugin=cgroup/v1 >cgroup.conf
retry listens 3306
slurmdbd -D >dbd.log 2>&1 &
retry sacctmgr -i add cluster test
retry sacctmgr -i add qos high
retry sacctmgr -i add account physics,chemistry
retry sacctmgr -i add user root account=physics,chemistry
slurmctld -D >ctld.log 2>&1 &
retry listens 6817
for node in node1 node2; do
    # %N in a file name is the host's name.
    unshare --uts sh -c "hostname $node && exec \"\$@\"" sh slurmd -D -N $node -d "$root/usr/sbin/slurmstepd" >$node.log 2>&1 &
done
retry sh -c 'sinfo -h -p lab -o %D%t | grep -x 2idle'
"$@"
