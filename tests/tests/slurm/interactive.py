"""Shells in a terminal, and the manual's recipes for JupyterLab and SSH in a run."""

import json
import os
import pty
import select
import subprocess
import time
import urllib.request
from pathlib import Path


def shell(command):
    return subprocess.check_output(command, shell=True, text=True).strip()


def until(condition):
    deadline = time.monotonic() + 240
    while True:
        try:
            if result := condition():
                return result
        except (OSError, subprocess.CalledProcessError):
            pass
        assert time.monotonic() < deadline, shell("sacct; clusterctl runs --all")
        time.sleep(0.5)


class Terminal:
    """A command in a terminal that is typed into."""

    def __init__(self, command):
        self.seen = ""
        self.pid, self.end = pty.fork()
        if self.pid == 0:
            os.execvpe("sh", ["sh", "-c", f"exec {command}"], os.environ | {"TERM": "vt100", "SHELL": "/bin/bash"})

    def expect(self, text):
        while text not in self.seen:
            assert select.select([self.end], [], [], 120)[0], (text, self.seen)
            self.seen += os.read(self.end, 4096).decode()
        self.seen = self.seen.split(text, 1)[1]

    def type(self, keys):
        os.write(self.end, keys.encode())

    def exit_code(self):
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


def with_shells():
    Path("project").mkdir()
    os.chdir("project")
    for command in "srun --pty bash", "salloc -N 2", "clusterctl run --tty --login -- bash":
        terminal = Terminal(command)
        terminal.expect("prompt> ")
        terminal.type("echo =$HOME=$USER=$PWD=$FROM_PROFILE=$(tty | cut -c 1-8)=; sleep 600\n")
        terminal.expect("=/mnt/home=nobody=/mnt/home/project=yes=/dev/pts=")
        terminal.type("\x03")
        terminal.expect("prompt> ")
        if "salloc" in command:
            terminal.type("echo =$(srun printenv SLURMD_NODENAME | sort -u | wc -l)=; srun --pty tty\n")
            terminal.expect("=2=")
            terminal.expect("/dev/pts/")
            terminal.expect("prompt> ")
        terminal.type("exit 5\n")
        assert terminal.exit_code() == 5
    os.chdir("..")
    assert shell("sacct -nP -o JobName,State,ExitCode").split() == ["bash|FAILED|5:0", "interactive|FAILED|5:0"]

    # Ctrl-C withdraws a job that waits, and a colleague cannot enter one that runs.
    running = shell("sbatch --parsable --wrap 'sleep 600'")
    terminal = Terminal(f"salloc -J waits -d afterok:{running}")
    terminal.expect("waiting")
    terminal.type("\x03")
    assert terminal.exit_code() != 0
    until(lambda: shell("sacct -nP -o State --name waits") == "CANCELLED")
    assert shell(f"srun --jobid {running} printenv SLURM_JOB_ID </dev/null") == running
    assert "not yours" in shell(f"CLUSTERCTL_TOKEN=$COLLEAGUE srun --jobid {running} true 2>&1; true")


def with_jupyterlab():
    shell("clusterctl run --no-wait --name lab.notebook --login --time 8h -- jupyter lab --no-browser --port 8888 --port-retries 0")
    token = until(lambda: shell("clusterctl logs lab.notebook 2>&1 | grep -o 'token=[0-9a-f]*' | head -n 1"))
    with subprocess.Popen(["clusterctl", "forward", "lab.notebook", "8888"]) as forward:
        try:
            listing = until(lambda: json.load(urllib.request.urlopen(f"http://127.0.0.1:8888/api/contents?{token}")))
        finally:
            forward.terminate()
    assert "project" in [entry["name"] for entry in listing["content"]]

    # A colleague who uses the same name stops only what is his.
    as_bob = "CLUSTERCTL_TOKEN=$COLLEAGUE clusterctl"
    shell(f"{as_bob} run --no-wait --name lab.notebook -- true")
    until(lambda: "no run of yours" in shell(f"{as_bob} stop lab.notebook 2>&1; true"))
    assert "submitted by ann" in shell("clusterctl runs lab.notebook")
    assert "no job 9999" in shell("clusterctl logs 9999 2>&1; true")
    shell("clusterctl stop lab.notebook")


def with_ssh():
    shell("""mkdir -m 700 .ssh; ssh-keygen -q -N '' -t ed25519 -f .ssh/id_ed25519; cp .ssh/id_ed25519.pub .ssh/authorized_keys
        ssh-keygen -q -N '' -t ed25519 -f .ssh/job_host_key""")
    Path(".ssh/config").write_text("""Host lab.*
    ProxyCommand clusterctl exec -T %h -- /mnt/sshd -i -f /dev/null -h ~/.ssh/job_host_key -o 'Subsystem=sftp internal-sftp'
    StrictHostKeyChecking accept-new
""")
    shell("clusterctl run --no-wait --name lab.dev --login --time 8h -- sleep infinity")
    # Editors run commands and copy files.
    assert "gantry" in until(lambda: shell("ssh lab.dev cat /proc/self/cgroup"))
    shell("scp .profile lab.dev:copied && cmp .profile copied")
    shell("clusterctl stop lab.dev")


Path(".profile").write_text("export PATH=/mnt/bin:$PATH PYTHONPATH=/mnt/lib FROM_PROFILE=yes\n")
Path(".bashrc").write_text("PS1='prompt> '\n")
os.environ |= {"FROM_PROFILE": "yes", "USER": "nobody"}
for recipe in with_shells, with_jupyterlab, with_ssh:
    recipe()
    print(recipe.__name__, "has finished", flush=True)
