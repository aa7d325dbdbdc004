"""Trains a model of one number with an all-reduce in every step, and continues after a failure where it was.

The chief saves the model after every tenth step, and when the end of the processes is announced (SIGUSR1). All
processes of an attempt begin with the saved model.
"""
import json
import os
import pathlib
import signal
import socket
import sys
import time

PORT = int(os.environ["GANTRY_MAIN_PORT"])
SAVE_EVERY = 10
# Seconds that the work of a step takes.
STEP_SECONDS = 0.1
STEPS = int(os.environ.get("STEPS", "100"))
WORK = pathlib.Path(os.environ["WORK"])
RANK, SIZE, ATTEMPT = (int(os.environ[f"GANTRY_{name}"]) for name in ("RANK", "SIZE", "ATTEMPT"))


def gradient(step):
    """Returns the part of this process in a step. It stands for work with the process' own data."""
    time.sleep(STEP_SECONDS)
    return (RANK + 1) * step


def save(model):
    """Replaces the saved model at once, so that a process that is killed leaves a complete one."""
    draft = WORK / "model.draft"
    draft.write_text(json.dumps(model))
    draft.rename(WORK / "model")


def record(name, *values):
    """Adds a line to a file, from which `cargo xtask bench training` learns what has happened."""
    with open(WORK / name, "a") as file:
        file.write(" ".join(map(str, values)) + "\n")


def send(stream, message):
    stream.write(json.dumps(message) + "\n")
    stream.flush()


def lead():
    """Sums the gradients of all processes in every step, and saves the model."""
    announced = []
    signal.signal(signal.SIGUSR1, lambda *_: announced.append(True))
    saved = WORK / "model"
    step, weight = json.loads(saved.read_text()) if saved.exists() else (0, 0)
    listener = socket.create_server(("", PORT))
    workers = [listener.accept()[0].makefile("rw") for _ in range(SIZE - 1)]
    for worker in workers:
        send(worker, [step, weight])
    print(f"attempt {ATTEMPT} continues after step {step}", flush=True)
    ends = step >= STEPS
    while not ends:
        began, step = time.time(), step + 1
        total = gradient(step) + sum(json.loads(worker.readline()) for worker in workers)
        weight += total
        ends = step == STEPS or bool(announced)
        if ends or step % SAVE_EVERY == 0:
            save([step, weight])
        for worker in workers:
            send(worker, [total, ends])
        record("steps", ATTEMPT, step, began, time.time())
        if step % SAVE_EVERY == 0:
            print(f"step {step} of {STEPS}", flush=True)
    return step, weight


def connect():
    """Connects to the chief, which may begin to listen later."""
    while True:
        try:
            return socket.create_connection((os.environ["GANTRY_MAIN_HOST"], PORT), timeout=5)
        except OSError:
            time.sleep(0.05)


def follow():
    """Adds the same sums as the chief, and ends with it."""
    # The chief ends all processes when their end is announced.
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    connection = connect()
    connection.settimeout(None)
    stream = connection.makefile("rw")
    step, weight = json.loads(stream.readline())
    ends = step >= STEPS
    while not ends:
        step += 1
        send(stream, gradient(step))
        total, ends = json.loads(stream.readline())
        weight += total
    return step, weight


def main():
    WORK.mkdir(parents=True, exist_ok=True)
    record("starts", ATTEMPT, RANK)
    step, weight = lead() if RANK == 0 else follow()
    if weight != SIZE * (SIZE + 1) // 2 * step * (step + 1) // 2:
        sys.exit(f"step {step}: the model is wrong: {weight}")
    print(f"step {step} of {STEPS}: the model is right", flush=True)


if __name__ == "__main__":
    main()
