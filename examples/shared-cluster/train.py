"""Stands for a data-parallel training: each step takes a fixed amount of work, which the instances share.

The first instance saves the step when it is told to stop, and all instances continue from there.
"""
import os
import signal
import time
from pathlib import Path

STEP_SECONDS = 2.0
CHECKPOINT = Path("ckpt/step")


def main() -> None:
    rank, size = int(os.environ["GANTRY_RANK"]), int(os.environ["GANTRY_SIZE"])
    told_to_stop: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: told_to_stop.append(number))

    step = int(CHECKPOINT.read_text()) if CHECKPOINT.exists() else 0
    print(f"instance {rank} of {size} continues after step {step}", flush=True)
    while not told_to_stop:
        time.sleep(STEP_SECONDS / size)
        step += 1

    if rank == 0:
        CHECKPOINT.parent.mkdir(exist_ok=True)
        CHECKPOINT.write_text(str(step))


main()
