"""An ordinary DistributedDataParallel training. It saves every tenth step and after SIGTERM, and is slow while the file $SLOW exists."""
import os
import signal
import time

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

STEPS = 500
told_to_stop = []
signal.signal(signal.SIGTERM, lambda *_: told_to_stop.append(True))

dist.init_process_group("gloo")
rank, size = dist.get_rank(), dist.get_world_size()
torch.manual_seed(0)
inputs = torch.randn(STEPS, 24, 8, dtype=torch.double)
targets = inputs.sum(dim=2, keepdim=True)
model = torch.nn.Linear(8, 1).double()
optimizer = torch.optim.SGD(model.parameters(), lr=0.0001, momentum=0.9)

step = 0
if os.path.exists("ckpt/last.pt"):
    saved = torch.load("ckpt/last.pt")
    model.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    step = saved["step"]
parallel = DistributedDataParallel(model)


def note(text):
    if rank == 0:
        with open(os.environ["NOTES"], "a") as notes:
            notes.write(text + "\n")


note(f"loaded {step} as {size}")
while step < STEPS:
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(parallel(inputs[step, rank::size]), targets[step, rank::size]).backward()
    optimizer.step()
    step += 1
    stops = torch.tensor(len(told_to_stop))
    dist.all_reduce(stops)
    if rank == 0 and (stops or step % 10 == 0):
        os.makedirs("ckpt", exist_ok=True)
        torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, "ckpt/next.pt")
        os.replace("ckpt/next.pt", "ckpt/last.pt")
        note(f"saved {step}")
    if stops:
        raise SystemExit(143)
    if os.path.exists(os.environ["SLOW"]):
        time.sleep(0.2)
note(f"loss {torch.nn.functional.mse_loss(model(inputs), targets).item():.8f}")
dist.barrier()
