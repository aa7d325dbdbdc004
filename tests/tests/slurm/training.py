"""Data-parallel training on two machines, started by `srun torchrun` and by submitit."""

import os
import socket
import subprocess
from pathlib import Path

import submitit

# Debian's torchrun needs --redirects and --tee under Python 3.11.
SCRIPT = f"""#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=1 --cpus-per-task=2 --partition=gpu -o torchrun.out
head=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
address=$(srun --nodes=1 --ntasks=1 -w "$head" hostname --ip-address)
srun torchrun --nnodes "$SLURM_NNODES" --nproc_per_node 1 --rdzv_id "$SLURM_JOB_ID" --rdzv_backend c10d \\
    --rdzv_endpoint "$address:29500" --redirects 1 --tee 1 {__file__}
"""


def train():
    """Each rank sees only one of the two inputs, so alone it cannot learn both weights."""
    import torch

    torch.distributed.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1, bias=False))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
    inputs = torch.eye(2)[torch.distributed.get_rank()]
    for _ in range(30):
        optimizer.zero_grad()
        (model(inputs) - inputs @ torch.tensor([3.0, 5.0])).square().sum().backward()
        optimizer.step()
    assert torch.allclose(model.module.weight, torch.tensor([[3.0, 5.0]]))
    return socket.gethostname()


def train_under_submitit():
    submitit.helpers.TorchDistributedEnvironment().export(set_cuda_visible_devices=False)
    return train()


if "RANK" in os.environ:
    Path(f"trained-on-{train()}").touch()
else:
    subprocess.run(["sbatch", "--wait"], input=SCRIPT, text=True, check=True)
    assert len(list(Path().glob("trained-on-*"))) == 2
    executor = submitit.AutoExecutor(folder="submitit")
    executor.update_parameters(nodes=2, tasks_per_node=1, mem_gb=2, timeout_min=10)
    assert len(set(executor.submit(train_under_submitit).results())) == 2
