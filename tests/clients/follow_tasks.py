"""Lists the tasks of `/web` with marathon-python every two seconds, and asks them in turn. Prints each answer or error, until it is killed.

    follow_tasks.py http://127.0.0.1:8080
"""
import http.client
import itertools
import sys
import time

import common  # noqa: F401 (it prepares Python for the clients)
from marathon import MarathonClient

client = MarathonClient(sys.argv[1])
while True:
    tasks = [task for task in client.list_tasks("/web") if task.state == "TASK_RUNNING"]
    healthy = [task for task in tasks if task.health_check_results and all(it.alive for it in task.health_check_results)]
    for task in itertools.islice(itertools.cycle(healthy), 40):
        try:
            connection = http.client.HTTPConnection(task.host, task.ports[0], timeout=30)
            connection.request("GET", "/")
            print(connection.getresponse().read().decode(), flush=True)
        except OSError as error:
            print(f"failed: {task.id}: {error}", flush=True)
        time.sleep(0.05)
