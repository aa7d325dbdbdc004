"""Prints the seconds that HyperQueue takes for jobs of one task, one after another. The arguments are its directory and the jobs.

Its client looks for the end of a job once a second. So the first figure is with that wait, and the second one only until a file shows that
the task has begun.
"""

import sys
import time
from pathlib import Path

from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

directory, jobs = sys.argv[1:]
with LocalCluster(directory, WorkerConfig(cores=1)) as cluster:
    client = cluster.client()

    def until_ended() -> None:
        job = Job()
        job.program(["/bin/true"], stdout=None, stderr=None)
        client.wait_for_jobs([client.submit(job)])

    def until_begun() -> None:
        mark = Path(directory) / "mark"
        job = Job()
        job.program(["/bin/touch", str(mark)], stdout=None, stderr=None)
        client.submit(job)
        while not mark.exists():
            time.sleep(0.001)
        mark.unlink()

    # The first job waits for the worker.
    until_ended()
    for run_one in [until_ended, until_begun]:
        began = time.monotonic()
        for _ in range(int(jobs)):
            run_one()
        print(time.monotonic() - began)
