"""Trains a linear model with PyTorch's DistributedDataParallel: recovery.py FOLDER SECONDS_PER_STEP STEPS.

The weights depend only on the number of steps. The model has a single tensor, because DDP reorders several after its
first step, which changes the rounding of their sums.
"""

import fcntl
import json
import os
import sys
import time
from pathlib import Path

work, pace, steps = Path(sys.argv[1]), float(sys.argv[2]), int(sys.argv[3])
rank = int(os.environ["RANK"])
# Each task may have a user of its own.
os.umask(0)


def record(name, line):
    with open(work / name, "a") as file:
        print(line, file=file)


def train():
    # Importing takes seconds, in which the lock of the rank has to be held already.
    import torch
    import torch.distributed as dist
    from torch.nn.parallel import DistributedDataParallel

    torch.set_num_threads(1)
    torch.manual_seed(0)
    dist.init_process_group("gloo")
    layer, done, checkpoint = torch.nn.Linear(16, 4, bias=False), 0, work / "checkpoint"
    if checkpoint.exists():
        saved = json.loads(checkpoint.read_text())
        done, layer.weight.data = saved["step"], torch.tensor(saved["weights"])
    model = DistributedDataParallel(layer)
    for step in range(done + 1, steps + 1):
        began = time.time()
        time.sleep(pace)
        torch.manual_seed(step * dist.get_world_size() + rank)
        inputs = torch.randn(8, 16)
        torch.nn.functional.mse_loss(model(inputs), inputs[:, :4]).backward()
        # With this small rate, a step that was left out or repeated still shows in the last weights.
        layer.weight.data -= 1e-4 * layer.weight.grad
        layer.zero_grad()
        if rank == 0:
            (work / "next").write_text(json.dumps({"step": step, "weights": layer.weight.tolist()}))
            (work / "next").replace(checkpoint)
            record("steps", f"{os.environ['GANTRY_ATTEMPT']} {step} {began} {time.time()}")
    dist.barrier()
    dist.destroy_process_group()


with open(work / f"rank-{rank}", "a") as lock:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        record("duplicates", rank)
        raise
    train()
