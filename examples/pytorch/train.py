"""Data-parallel training with PyTorch. Nothing in it is specific to Gantry.

Each process learns from its share of the samples. The weights must equal those of one process that sees them all.
"""
import sys

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

STEPS = 20
SAMPLES_EACH = 16


def new_model():
    torch.manual_seed(1)
    return torch.nn.Linear(8, 1).double()


def train(model, inputs, targets):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for _ in range(STEPS):
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(inputs), targets).backward()
        optimizer.step()
    return torch.nn.utils.parameters_to_vector(model.parameters())


def main():
    dist.init_process_group("gloo")
    rank, size = dist.get_rank(), dist.get_world_size()
    torch.manual_seed(0)
    inputs = torch.randn(SAMPLES_EACH * size, 8, dtype=torch.double)
    targets = inputs.sum(dim=1, keepdim=True).sin()
    weights = train(DistributedDataParallel(new_model()), inputs[rank::size], targets[rank::size])
    if not torch.allclose(weights, train(new_model(), inputs, targets)):
        sys.exit("the weights differ")
    print(f"process {rank} of {size}: the weights are right\n", end="", flush=True)
    dist.barrier()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
