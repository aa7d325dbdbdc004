"""Writes transfers to SQLite or to mapped files, or checks a copy of them: writers.py write|check sqlite|mmap DIRECTORY.

A writer prints the time in milliseconds and the number of each commit. A check prints the number of the last commit in the copy.
"""

import itertools
import mmap
import random
import sqlite3
import sys
import time
from pathlib import Path

SLOTS = 1 << 19
# More than a page, and coprime to the number of slots.
STRIDE = 4099


def acknowledge(number: int) -> None:
    print(time.time_ns() // 1_000_000 + 1, number, flush=True)
    time.sleep(0.005)


def write_sqlite(directory: Path) -> None:
    database = sqlite3.connect(directory / "bank.db")
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, transfers)")
    database.executemany("INSERT INTO accounts VALUES (?, 0, 0)", ((slot,) for slot in range(SLOTS)))
    update = "UPDATE accounts SET balance = balance + ?, transfers = transfers + 1 WHERE id = ?"
    for number in itertools.count(1):
        for amount in (number, -number):
            database.execute(update, (amount, random.randrange(SLOTS)))
        database.commit()
        acknowledge(number)


def check_sqlite(directory: Path) -> None:
    database = sqlite3.connect(directory / "bank.db")
    assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    total, transfers = database.execute("SELECT sum(balance), sum(transfers) FROM accounts").fetchone()
    assert total == 0, total
    print(transfers // 2)


def mapped(path: Path, slots: int) -> memoryview:
    with path.open("a+b") as file:
        file.truncate(slots * 8)
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")


def write_mmap(directory: Path) -> None:
    # The one page of the head stays dirty, so that writes to it don't change the times of its file.
    head = mapped(directory / "head", 1)
    records = mapped(directory / "records", SLOTS)
    for number in itertools.count(1):
        records[number * STRIDE % SLOTS] = number
        head[0] = number
        acknowledge(number)


def check_mmap(directory: Path) -> None:
    last = mapped(directory / "head", 1)[0]
    records = mapped(directory / "records", SLOTS)
    assert max(records) in (last, last + 1), (last, max(records))
    for number in range(max(1, last + 2 - SLOTS), last + 1):
        assert records[number * STRIDE % SLOTS] == number, number
    print(last)


globals()[f"{sys.argv[1]}_{sys.argv[2]}"](Path(sys.argv[3]))
