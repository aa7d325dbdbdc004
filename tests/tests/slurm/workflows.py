"""Workflows of submitit, dask-jobqueue and Snakemake, each with a failure, a cancellation and a change of leader."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path


def shell(command):
    return subprocess.check_output(command, shell=True, text=True).strip()


def until(condition):
    deadline = time.monotonic() + 240
    while not condition():
        assert time.monotonic() < deadline, shell("sacct")
        time.sleep(0.3)


def state(job):
    return shell(f"sacct -nP -o State -j {job}")


def kill_leader():
    """Returns as soon as the test has killed it, so that the next calls meet the election."""
    Path("kill-leader").touch()
    until(lambda: not Path("kill-leader").exists())


def with_submitit():
    import submitit

    def divide(number):
        until(Path("go").exists)
        return 36 // number

    class Training(submitit.helpers.Checkpointable):
        starts = 0

        def __call__(self):
            self.starts += 1
            if self.starts == 1:
                os.kill(os.getpid(), signal.SIGUSR2)
                time.sleep(600)
            return self.starts, os.getuid(), os.environ.get("CLUSTERCTL_TOKEN")

    executor = submitit.AutoExecutor(folder="submitit")
    assert executor.cluster == "slurm"
    # One fits on each machine.
    executor.update_parameters(timeout_min=30, cpus_per_task=5, mem_gb=1)
    jobs = executor.map_array(divide, range(5))
    until(lambda: len(set(shell("squeue -h -t R -n submitit -o %N").split())) == 3)
    kill_leader()
    training = executor.submit(Training())
    jobs[1].cancel()
    jobs[4].cancel()
    until(lambda: jobs[1].get_info()["State"] == "CANCELLED")
    Path("go").touch()
    assert [job.result() for job in jobs[2:4]] == [18, 12]
    assert "ZeroDivisionError" in str(jobs[0].exception())
    assert training.result() == (2, os.getuid(), None)
    expected = ["FAILED", "CANCELLED", "COMPLETED", "COMPLETED", "CANCELLED"]
    until(lambda: [job.get_info()["State"] for job in jobs] == expected)


def with_dask():
    from dask_jobqueue import SLURMCluster
    from distributed import Client

    def double(number):
        if number == 7 and not Path("crashed").exists():
            Path("crashed").touch()
            os._exit(1)
        return 2 * number

    scheduler = {"host": sys.argv[1], "dashboard_address": None}
    options = {"log_directory": "dask", "local_directory": "dask", "scheduler_options": scheduler}
    with SLURMCluster(cores=1, job_cpu=5, memory="1GB", nanny=False, **options) as cluster, Client(cluster) as client:
        cluster.scale(3)
        client.wait_for_workers(3, timeout=240)
        assert sum(client.gather(client.map(double, range(50)))) == 2450
        until(lambda: shell("sacct -n --name dask-worker -s F"))
        kill_leader()
    expected = ["CANCELLED", "CANCELLED", "FAILED"]
    # A worker that hears of its scheduler's end first exits by itself.
    until(lambda: sorted(shell("sacct -nP -o State --name dask-worker").replace("COMPLETED", "CANCELLED").split()) == expected)


def with_snakemake():
    Path("Snakefile").write_text("""
rule all:
    input: "fails.txt", "hangs.txt"
    output: "all.txt"
    shell: "cat {input} >{output}"
rule fails:
    output: "fails.txt"
    shell: "if mkdir failed; then exit 1; fi; echo one >{output}"
rule hangs:
    output: "hangs.txt"
    shell: "if mkdir hung; then sleep 600; fi; echo two >{output}"
""")
    Path("status.sh").write_text("""state=$(sacct -nP -o State -j "$1") || exit
case $state in COMPLETED) echo success ;; PENDING|RUNNING) echo running ;; *) echo failed ;; esac""")
    snakemake = subprocess.Popen(
        f"exec {sys.executable} -m snakemake --jobs 3 --retries 1 --scheduler greedy --seconds-between-status-checks 1 "
        "--executor cluster-generic --cluster-generic-submit-cmd 'sbatch --parsable -J {rule}' "
        "--cluster-generic-status-cmd 'sh status.sh' --cluster-generic-cancel-cmd scancel",
        shell=True,
    )
    until(lambda: Path("hung").exists() or snakemake.poll() is not None)
    kill_leader()
    shell("scancel --name hangs")
    assert snakemake.wait(timeout=300) == 0
    assert Path("all.txt").read_text() == "one\ntwo\n"
    assert shell("sacct -nP -o State --name fails").split() == ["FAILED", "COMPLETED"]
    assert shell("sacct -nP -o State --name hangs").split() == ["CANCELLED", "COMPLETED"]


slow = shell("sbatch --parsable -t 1 --signal B:USR1@30 -o slow.out --wrap 'trap \"echo warned\" USR1; while sleep 1; do :; done'")
large = shell("sbatch --parsable --mem 64 --wrap 'head -c 300M /dev/zero | tail'")
assert subprocess.call(f"CLUSTERCTL_TOKEN=$COLLEAGUE scancel {slow}", shell=True) == 1
for workflow in with_submitit, with_dask, with_snakemake:
    workflow()
    print(workflow.__name__, "has finished", flush=True)
until(lambda: (state(slow), state(large)) == ("TIMEOUT", "OUT_OF_MEMORY"))
assert Path("slow.out").read_text().count("warned") == 1
assert "DUE TO TIME LIMIT" in Path("slow.out").read_text()
