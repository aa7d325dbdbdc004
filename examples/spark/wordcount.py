"""Counts the words of the texts in a folder with Spark, and prints them, the most frequent first."""

import os
import re
import time
from operator import add
from pathlib import Path

from pyspark import AccumulatorParam, SparkConf, SparkContext, TaskContext

PAUSE = float(os.environ.get("PAUSE", "0"))


class Progress(AccumulatorParam[str]):
    """Carries a line from each finished task to the driver, which prints it."""

    def zero(self, value: str) -> str:
        return ""

    def addInPlace(self, value1: str, value2: str) -> str:
        print(value2, end="", flush=True)
        return value1 + value2


def main() -> None:
    files = sorted(Path(os.environ["TEXTS"]).iterdir())
    texts = [(file.name, file.read_bytes()) for file in files if file.is_file()]
    conf = SparkConf().set("spark.authenticate.secret", os.environ["SECRET"])
    with SparkContext(appName="wordcount", conf=conf) as spark:
        progress = spark.accumulator("", Progress())

        def split(text: tuple[str, bytes]) -> list[tuple[str, int]]:
            name, content = text
            time.sleep(PAUSE)
            worker, task = os.environ["GANTRY_INDEX"], TaskContext.get()
            assert task is not None
            progress.add(f"worker-{worker} has read {name}, attempt {task.attemptNumber() + 1}\n")
            return [(word.decode(), 1) for word in re.findall(rb"[a-z]+", content.lower())]

        counts = spark.parallelize(texts, len(texts)).flatMap(split).reduceByKey(add, 2).collect()
    for word, count in sorted(counts, key=lambda pair: (-pair[1], pair[0])):
        print(count, word)


if __name__ == "__main__":
    main()
