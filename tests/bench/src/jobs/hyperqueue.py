"""Prints how many tasks a second HyperQueue runs. The arguments are its directory, the program, the tasks, and how many at once."""

import sys
import time

from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

directory, program, tasks, parallel = sys.argv[1:]
with LocalCluster(directory, WorkerConfig(cores=int(parallel))) as cluster:
    client = cluster.client()
    job = Job()
    for _ in range(int(tasks)):
        job.program([program], stdout=None, stderr=None)
    began = time.monotonic()
    client.wait_for_jobs([client.submit(job)])
    print(int(tasks) / (time.monotonic() - began))
