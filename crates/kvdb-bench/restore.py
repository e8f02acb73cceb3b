#!/usr/bin/env python3
"""Times `kvdb restore`, and compares it with emptying the domain and importing the snapshot.

Give it the URI of an empty domain in a store that you can discard.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

CHANGED = 100
ROUNDS = 5
RESTORE = ["restore", "backup.json", "--yes"]


@dataclass(frozen=True)
class Cost:
    seconds: float
    megabytes: float


@dataclass(frozen=True)
class Store:
    kvdb: Path
    uri: str
    directory: Path

    def run(self, *arguments: str, uri: str | None = None) -> Cost:
        command = [str(self.kvdb), "--store", uri or self.uri, "--timeout", "10m", *arguments]
        began = time.monotonic()
        process = subprocess.Popen(command, cwd=self.directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode != 0:
            raise subprocess.CalledProcessError(process.returncode, command)
        return Cost(time.monotonic() - began, usage.ru_maxrss / 1024)

    def write(self, numbers: range, letter: str) -> None:
        with (self.directory / "keys").open("w") as file:
            for number in numbers:
                print(json.dumps({"key": f"d{number % 100}/key{number}", "value": letter * 100}), file=file)
        self.run("import", "keys", "--format", "ls", "--force")

    def empty_and_import(self) -> float:
        check = self.run("import", "backup.json", "--format", "kvdb", uri="mem:")
        steps = [["import", "backup.json", "--force", "--dry-run"], ["del", "--all", "--yes"], ["import", "backup.json"]]
        return check.seconds + sum(self.run(*step).seconds for step in steps)

    def restore_everything(self, keys: int) -> Cost:
        self.write(range(keys), "a")
        self.run("snapshot", "backup.json", "--force")
        self.write(range(keys), "b")
        return self.run(*RESTORE)


def measure(store: Store, keys: int) -> None:
    for count in (keys // 10, keys):
        cost = store.restore_everything(count)
        print(f"{count} changed keys: {cost.seconds:.2f} s, {cost.megabytes:.0f} MB")
    times: dict[str, list[float]] = {"restore": [], "empty and import": [], "restore again (A/A)": []}
    for _ in range(ROUNDS):
        for name, seconds in times.items():
            store.write(range(0, keys, keys // CHANGED), "c")
            seconds.append(store.run(*RESTORE).seconds if name.startswith("restore") else store.empty_and_import())
    for name, seconds in times.items():
        print(f"{CHANGED} of {keys} keys, {name}: {statistics.median(seconds):.2f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("uri")
    parser.add_argument("--kvdb", type=Path, default=Path("target/release/kvdb"))
    parser.add_argument("--keys", type=int, default=50_000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        measure(Store(arguments.kvdb.resolve(), arguments.uri, Path(directory)), arguments.keys)


if __name__ == "__main__":
    main()
