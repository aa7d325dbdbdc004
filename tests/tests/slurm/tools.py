"""Snakemake's Slurm executor, Hydra, JupyterHub, Parsl and Ray, each set up as its own manual says."""

import json
import os
import secrets
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

LOGIN_NODE = sys.argv[1]


def shell(command):
    return subprocess.check_output(command, shell=True, text=True).strip()


def until(condition):
    deadline = time.monotonic() + 240
    while True:
        try:
            if result := condition():
                return result
        except OSError:
            pass
        assert time.monotonic() < deadline, shell("sacct; tail -n 30 *.log *.out")
        time.sleep(0.5)


def with_snakemake():
    Path("Snakefile").write_text("""
rule all:
    input: "threads.txt", "gpu.txt"
rule threads:
    output: "threads.txt"
    threads: 2
    shell: "echo $SLURM_CPUS_ON_NODE $SLURM_JOB_ACCOUNT >{output}"
rule gpu:
    output: "gpu.txt"
    resources: gpu=1
    shell: "echo $SLURM_JOB_GPUS >{output}"
""")
    shell(
        "snakemake --jobs 2 --cores 4 --scheduler greedy --executor slurm --slurm-init-seconds-before-status-checks 2 "
        "--seconds-between-status-checks 2 --default-resources slurm_account=physics mem_mb=1000 runtime=10"
    )
    assert shell("cat threads.txt gpu.txt").split() == ["2", "physics", "0"]


def with_hydra():
    Path("sweep.py").write_text("""
import os, pathlib, hydra

@hydra.main(version_base=None)
def main(config):
    pathlib.Path.home().joinpath(f"rate-{config.rate}-on-{os.environ['SLURM_NODEID']}").touch()

if __name__ == "__main__":
    main()
""")
    shell("python3 sweep.py --multirun hydra/launcher=submitit_slurm hydra.launcher.nodes=2 hydra.launcher.mem_gb=1 +rate=1,2")
    assert shell("ls rate-*").split() == ["rate-1-on-0", "rate-1-on-1", "rate-2-on-0", "rate-2-on-1"]


def with_jupyterhub():
    token = secrets.token_hex()
    # The usual proxy needs Node.js. Without one, the user's server is called at the address that the hub has for it.
    Path("jupyterhub_config.py").write_text(f"""
import pathlib, batchspawner
from jupyterhub.proxy import Proxy

class Addresses(Proxy):
    should_start = False
    async def get_all_routes(self): return {{}}
    async def delete_route(self, routespec): pass
    async def add_route(self, routespec, target, data):
        if "user" in data: pathlib.Path("server-address").write_text(target)

c.JupyterHub.proxy_class = Addresses
c.JupyterHub.hub_ip = "{LOGIN_NODE}"
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.spawner_class = "batchspawner.SlurmSpawner"
c.JupyterHub.services = [{{"name": "test", "api_token": "{token}"}}]
c.JupyterHub.load_roles = [{{"name": "test", "services": ["test"], "scopes": ["admin:users", "admin:servers", "access:servers"]}}]
c.Spawner.start_timeout = c.Spawner.http_timeout = 200
c.Spawner.env_keep = ["PATH", "CLUSTERCTL_MASTER", "CLUSTERCTL_TOKEN"]
c.SlurmSpawner.exec_prefix = ""
c.SlurmSpawner.req_memory = "1G"
""")

    def call(url, method="GET"):
        request = urllib.request.Request(url, method=method, headers={"Authorization": f"token {token}"})
        with urllib.request.urlopen(request, timeout=60) as answer:
            return json.loads(answer.read() or "{}")

    user = f"http://{LOGIN_NODE}:8081/hub/api/users/nobody"
    with Path("hub.log").open("w") as log, subprocess.Popen(["jupyterhub"], stderr=log) as hub:
        try:
            until(lambda: call(user, "POST"))
            call(f"{user}/server", "POST")
            server = until(Path("server-address").read_text)
            assert shell("squeue -h -n spawner-jupyterhub -o %B") in server
            assert "started" in call(f"{server}/user/nobody/api/status")
            call(f"{user}/server", "DELETE")
            until(lambda: shell("sacct -nP -o State --name spawner-jupyterhub") == "CANCELLED")
        finally:
            hub.terminate()


def with_parsl():
    import parsl
    from parsl.launchers import SrunLauncher
    from parsl.providers import SlurmProvider

    @parsl.python_app
    def where():
        import os
        import time

        time.sleep(0.5)
        return os.environ["SLURMD_NODENAME"]

    provider = SlurmProvider(nodes_per_block=2, mem_per_node=1, exclusive=False, launcher=SrunLauncher())
    executor = parsl.HighThroughputExecutor(address=LOGIN_NODE, max_workers_per_node=1, provider=provider)
    with parsl.load(parsl.Config(executors=[executor])):
        until(lambda: len({future.result(240) for future in [where() for _ in range(4)]}) == 2)


def with_ray():
    Path("count.py").write_text("""
import time, ray
ray.init(address="auto")
while len(ray.nodes()) < 2:
    time.sleep(0.5)
address = ray.remote(ray.util.get_node_ip_address)
found = {ray.get(address.options(resources={"node:" + node["NodeManagerAddress"]: 0.01}).remote()) for node in ray.nodes()}
print("machines:", len(found))
""")
    script = """#!/bin/bash
#SBATCH --nodes=2 --tasks-per-node=1 --cpus-per-task=1 --mem=2G --time=10 -o ray.out
nodes=($(scontrol show hostnames "$SLURM_JOB_NODELIST"))
head=$(srun --nodes=1 --ntasks=1 -w "${nodes[0]}" hostname --ip-address)
options="--num-cpus $SLURM_CPUS_PER_TASK --object-store-memory 100000000 --block"
srun --nodes=1 --ntasks=1 -w "${nodes[0]}" ray start --head --node-ip-address="$head" --port=6379 --include-dashboard=false $options &
until (exec 3<>"/dev/tcp/$head/6379") 2>/dev/null; do sleep 1; done
srun --nodes=1 --ntasks=1 -w "${nodes[1]}" ray start --address "$head:6379" $options &
RAY_ADDRESS=$head:6379 python3 -u count.py
"""
    shell("ray get-auth-token --generate")
    subprocess.run(["sbatch", "--wait"], input=script, text=True, check=True, env=os.environ | {"RAY_USAGE_STATS_ENABLED": "0"})
    assert "machines: 2" in Path("ray.out").read_text()


# JupyterHub passes on only some variables, so its job finds the libraries through the profile.
Path(".profile").write_text("export PATH=/mnt/bin:$PATH PYTHONPATH=/mnt/lib\n")
for tool in with_snakemake, with_hydra, with_jupyterhub, with_parsl, with_ray:
    tool()
    print(tool.__name__, "has finished", flush=True)
