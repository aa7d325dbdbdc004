"""Lists the tasks of `/web` with marathon-python or the DC/OS CLI, and prints what each answers at its host and port.

    task_addresses.py marathon|dcos http://127.0.0.1:8080
"""
import contextlib
import http.client
import io
import json
import os
import sys

import common  # noqa: F401 (it prepares Python for the clients)

CLIENT, URL = sys.argv[1:]


def with_marathon_python():
    from marathon import MarathonClient

    return [(task.host, task.ports[0]) for task in MarathonClient(URL).list_tasks("/web")]


def with_dcos():
    from dcoscli.marathon.main import main

    os.environ["DCOS_URL"] = URL
    os.makedirs(os.environ["DCOS_DIR"], exist_ok=True)
    listed = io.StringIO()
    with contextlib.redirect_stdout(listed):
        main(["marathon", "task", "list", "--json", "/web"])
    return [(task["host"], task["ports"][0]) for task in json.loads(listed.getvalue())]


for host, port in with_dcos() if CLIENT == "dcos" else with_marathon_python():
    connection = http.client.HTTPConnection(host, port, timeout=30)
    connection.request("GET", "/")
    print(connection.getresponse().read().decode())
