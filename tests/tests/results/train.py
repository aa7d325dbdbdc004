"""Training that knows nothing of Gantry: it overwrites two files in place, and handles no signal.

The argument is the number of seconds that an epoch takes.
"""
import sys
import time
from pathlib import Path

import torch

torch.set_num_threads(1)
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 1))
optimizer = torch.optim.Adam(model.parameters())
first = 0
if Path("ckpt").exists():
    model.load_state_dict(torch.load("ckpt/model.pt"))
    first, moments, generator = torch.load("ckpt/state.pt")
    optimizer.load_state_dict(moments)
    torch.set_rng_state(generator)

for epoch in range(first, 16):
    print(epoch, flush=True)
    inputs = torch.randn(32, 8)
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(inputs), inputs.sum(dim=1, keepdim=True).sin()).backward()
    optimizer.step()
    time.sleep(float(sys.argv[1]))
    Path("ckpt").mkdir(exist_ok=True)
    torch.save(model.state_dict(), "ckpt/model.pt")
    torch.save((epoch + 1, optimizer.state_dict(), torch.get_rng_state()), "ckpt/state.pt")

Path("weights").write_text(repr(torch.nn.utils.parameters_to_vector(model.parameters()).tolist()))
