"""An ordinary Lightning script, with the default logger and checkpoints. The argument is the seconds that a step takes."""

import os
import sys
import time
from pathlib import Path

import pytorch_lightning as pl
import torch


class Regression(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 1))

    def training_step(self, batch, _index):
        loss = torch.nn.functional.mse_loss(self.layers(batch), batch.sum(dim=1, keepdim=True).sin())
        self.log("loss", loss)
        Path(f"out/step-{self.global_step}").write_text(repr(loss.item()))
        print("step", self.global_step, flush=True)
        time.sleep(float(sys.argv[1]))
        return loss

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())


torch.set_num_threads(1)
pl.seed_everything(0)
Path("out").mkdir(exist_ok=True)
model = Regression()
latest = max(Path("lightning_logs").glob("*/checkpoints/*.ckpt"), key=os.path.getmtime, default=None)
trainer = pl.Trainer(max_epochs=100, log_every_n_steps=1, enable_progress_bar=False)
trainer.fit(model, torch.utils.data.DataLoader(torch.randn(32, 8), batch_size=8), ckpt_path=latest)
Path("out/weights").write_text(repr(torch.nn.utils.parameters_to_vector(model.parameters()).tolist()))
