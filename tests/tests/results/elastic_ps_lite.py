"""The same training with MXNet's parameter server. The first worker saves after every tenth step, and SIGTERM simply ends it."""
import os
import time

# On a scheduler or a server, this import serves until the workers are done.
import mxnet
import numpy

STEPS = 500
is_first = os.environ["GANTRY_INDEX"] == "0"
store = mxnet.kvstore.create("dist_sync")
rank, size = store.rank, store.num_workers
inputs = numpy.random.default_rng(0).normal(size=(STEPS, 24, 8))
targets = inputs.sum(axis=2)

step, weights = 0, numpy.zeros(8)
if os.path.exists("ckpt/last.npz"):
    saved = numpy.load("ckpt/last.npz")
    step, weights = int(saved["step"]), saved["weights"]
shared = mxnet.nd.array(weights, dtype="float64")
store.init("weights", shared)
store.set_optimizer(mxnet.optimizer.create("test", rescale_grad=-0.001 / 24))


def note(text):
    if is_first:
        with open(os.environ["NOTES"], "a") as notes:
            notes.write(text + "\n")


def save():
    os.makedirs("ckpt", exist_ok=True)
    numpy.savez("ckpt/next.npz", step=step, weights=weights)
    os.replace("ckpt/next.npz", "ckpt/last.npz")
    note(f"saved {step}")


note(f"loaded {step} as {size}")
while step < STEPS:
    batch, wanted = inputs[step, rank::size], targets[step, rank::size]
    store.push("weights", mxnet.nd.array(batch.T @ (batch @ weights - wanted), dtype="float64"))
    store.pull("weights", out=shared)
    step, weights = step + 1, shared.asnumpy()
    if is_first and step % 10 == 0:
        save()
    if os.path.exists(os.environ["SLOW"]):
        time.sleep(0.2)
note(f"loss {((inputs @ weights - targets) ** 2).mean():.6f}")
