"""Runs an autoscaled service and an elastic training on three local agents, under a load that rises and falls, and plots both."""
import http.client
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
# Each of the three agents has room for four tasks.
SLOTS = 12
REQUESTS_PER_TASK = 5
# From each of these seconds on, the visitors need so many tasks. A service shrinks five minutes after its load has fallen.
LOAD = [(0, 2), (30, 5), (70, 9), (120, 2)]
END_SECONDS = 480


class Sample(NamedTuple):
    second: float
    load: int
    service: int
    training: int


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def clusterctl(*words: str, stdin: str = "") -> str:
    return subprocess.run(["clusterctl", *words], input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout


def get(port: int, path: str, host: str = "localhost") -> Any:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request("GET", path, headers={"Host": host})
        answer = connection.getresponse()
        if answer.status != 200:
            raise OSError(f"status {answer.status}")
        return json.loads(answer.read() or "null")
    finally:
        connection.close()


def load_at(second: float) -> int:
    return [tasks for start, tasks in LOAD if start <= second][-1]


class Visitors(threading.Thread):
    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self.port, self.began, self.requests, self.failures = port, time.monotonic(), 0, 0

    def second(self) -> float:
        return time.monotonic() - self.began

    def run(self) -> None:
        due = 0.0
        while due < END_SECONDS:
            self.requests += 1
            try:
                get(self.port, "/", "web.localhost")
            except (OSError, http.client.HTTPException):
                self.failures += 1
            # A little less than the tasks can take, since the autoscaler rounds up.
            due += 1 / ((load_at(due) - 0.4) * REQUESTS_PER_TASK)
            time.sleep(max(0, due - self.second()))


def await_agents(api: int) -> float:
    """Returns the cores of an agent once all three have registered."""
    for _ in range(300):
        try:
            agents = get(api, "/v2/agents")["agents"]
            if len(agents) == 3:
                return float(agents[0]["capacity"]["cpus"])
        except OSError:
            pass
        time.sleep(0.1)
    sys.exit("the cluster has not started")


def start_work(cpus: float) -> None:
    service = {
        "id": "/web", "cmd": "exec python3 web.py", "cpus": cpus, "mem": 64, "priority": 10,
        "files": [{"source": str(HERE / "web.py"), "target": "web.py"}],
        "healthChecks": [{"path": "/", "intervalSeconds": 1}],
        "routes": [{"host": "web.localhost"}],
        "autoscale": {"min": 2, "max": 10, "requestsPerSecond": REQUESTS_PER_TASK},
    }
    clusterctl("deploy", "-", stdin=json.dumps(service))
    clusterctl("run", "--detach", "--name", "train", "--instances", "2:10", "--grow-after", "15s", "--cpus", str(cpus),
               "--checkpoint", "ckpt", "--workdir", str(HERE), "--", "python3", "train.py")


def watch(api: int, visitors: Visitors) -> list[Sample]:
    samples: list[Sample] = []
    while visitors.is_alive():
        service = get(api, "/v2/apps/web")["app"]["tasksRunning"]
        training = get(api, "/v1/jobs/train/runs?extensions=true")[0]["instances"]["running"]
        sample = Sample(visitors.second(), load_at(visitors.second()), service, training)
        if not samples or sample[1:] != samples[-1][1:]:
            print(f"{sample.second:4.0f} s  load for {sample.load} tasks, service {service}, training {training}", flush=True)
            samples.append(sample)
        time.sleep(1)
    return samples


def plot(samples: list[Sample]) -> str:
    """Returns an SVG picture with the service at the bottom, the training on top of it, and the load as a line."""
    left, bottom, scale_x, scale_y = 30, 220, 600 / END_SECONDS, 15

    def steps(heights: list[int]) -> str:
        corners = (f"H{left + sample.second * scale_x:.0f}V{bottom - height * scale_y}" for sample, height in zip(samples, heights))
        return f"M{left} {bottom}{''.join(corners)}H{left + 600}"

    def label(x: float, y: float, text: object, colour: str = "#444") -> str:
        return f'<text x="{x:.0f}" y="{y:.0f}" fill="{colour}">{text}</text>'

    return "\n".join([
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 670 245" font-family="sans-serif" font-size="12">',
        '<rect width="670" height="245" fill="#fff"/>',
        f'<path d="{steps([sample.service + sample.training for sample in samples])}V{bottom}Z" fill="#f0a030"/>',
        f'<path d="{steps([sample.service for sample in samples])}V{bottom}Z" fill="#2f6fdb"/>',
        f'<path d="{steps([sample.load for sample in samples])}" fill="none" stroke="#111" stroke-dasharray="4 3"/>',
        label(left, 24, "■ tasks of the service", "#2f6fdb"),
        label(left + 150, 24, "■ instances of the training", "#b06d00"),
        label(left + 330, 24, "- - tasks that the load needs"),
        *(label(8, bottom - tasks * scale_y + 4, tasks) for tasks in range(0, SLOTS + 1, 4)),
        *(label(left + second * scale_x - 10, bottom + 16, f"{second // 60} min") for second in range(0, END_SECONDS + 1, 120)),
        "</svg>\n",
    ])


def main() -> None:
    api, ingress = free_port(), free_port()
    os.environ["CLUSTERCTL_MASTER"] = f"http://127.0.0.1:{api}"
    addresses = ["--http", f"127.0.0.1:{api}", "--dns", f"127.0.0.1:{free_port()}", "--ingress-http", f"127.0.0.1:{ingress}"]
    with tempfile.TemporaryFile() as log:
        cluster = subprocess.Popen(["clusterctl", "dev", "--agents", "3", "--runtime", "process", *addresses], stdout=log, stderr=log)
        try:
            start_work(int(await_agents(api) * 250) / 1000)
            print(f"The job's page plots its size too: http://127.0.0.1:{api}/ui/jobs", flush=True)
            visitors = Visitors(ingress)
            visitors.start()
            Path("plot.svg").write_text(plot(watch(api, visitors)), encoding="utf-8")
            print(clusterctl("runs", "train"), end="")
        finally:
            cluster.terminate()
            cluster.wait()
    print(f"{visitors.failures} of {visitors.requests} requests failed. The picture is in plot.svg.")
    sys.exit(visitors.failures > 0)


main()
