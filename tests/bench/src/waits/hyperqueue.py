"""Prints the seconds that HyperQueue takes for jobs of one task, one after another. The arguments: its directory, the program, the jobs."""

import sys
import time

from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

directory, program, jobs = sys.argv[1:]
with LocalCluster(directory, WorkerConfig(cores=1)) as cluster:
    client = cluster.client()

    def run_one() -> None:
        job = Job()
        job.program([program], stdout=None, stderr=None)
        client.wait_for_jobs([client.submit(job)])

    # The first one waits for the worker.
    run_one()
    began = time.monotonic()
    for _ in range(int(jobs)):
        run_one()
    print(time.monotonic() - began)
