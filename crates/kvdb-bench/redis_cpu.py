#!/usr/bin/env python3
"""Compares the CPU time that Redis spends on a pipelined call, with the script of 0.1.2 and with the present one.

Run it in the root of a clone on Linux, after `crates/kvdb-servers/fetch.sh redis`.
"""

import re
import socket
import struct
import subprocess
import tempfile
import time
from pathlib import Path
from statistics import median

ROUNDS = 15
PIPELINES = 20
DEPTH = 100
PARTS = ["header", "entries", "names", "log", "leases", "deadlines", "attached"]
EPOCH = "e" * 16
NO_LEASE = "\0" * 8
LEASE = "\0" * 7 + "\2"


def encode(*words: object) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def plan(conditions: list[object], operations: list[object]) -> bytes:
    """Returns a transaction without an `otherwise` branch, in the form that transactions.lua describes."""

    def pack(element: object) -> bytes:
        if isinstance(element, bool):
            return b"\xc3" if element else b"\xc2"
        if isinstance(element, int):
            return struct.pack(">BI", 0xCE, element)
        text = str(element).encode()
        return struct.pack(">BI", 0xDB, len(text)) + text

    then_at = 5 + len(conditions)
    end = then_at + len(operations)
    elements = ["txn", then_at, end, end, *conditions, *operations]
    return struct.pack(">BI", 0xDD, len(elements)) + b"".join(map(pack, elements))


class Server:
    def __init__(self, path: Path, pid: int) -> None:
        self.pid = pid
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(str(path))
        self.replies = self.socket.makefile("rb")

    def read(self) -> list[bytes]:
        """Returns the next reply, flattened."""
        line = self.replies.readline()
        if line.startswith(b"*"):
            return [value for _ in range(int(line[1:])) for value in self.read()]
        return [self.replies.read(int(line[1:]) + 2)[:-2] if line.startswith(b"$") else line[1:-2]]

    def run(self, calls: list[bytes]) -> None:
        self.socket.sendall(b"".join(calls))
        for _ in calls:
            reply = self.read()
            if reply[0] != b"ok" or reply[2:3] == [b"0"]:
                raise RuntimeError(reply)

    def cpu_microseconds(self) -> float:
        return int(Path(f"/proc/{self.pid}/schedstat").read_text().split()[0]) / 1000

    def measure(self, calls: list[bytes]) -> float:
        before = self.cpu_microseconds()
        for _ in range(PIPELINES):
            self.run(calls * DEPTH)
        return (self.cpu_microseconds() - before) / (PIPELINES * DEPTH)


def open_store(server: Server, side: str, script: str) -> dict[str, list[bytes]]:
    """Creates a store, and returns the calls of each operation."""
    server.socket.sendall(encode("SCRIPT", "LOAD", "#!lua\n" + script))
    head = ["EVALSHA", server.read()[0].decode(), len(PARTS), *(f"{side}:{{store}}:{part}" for part in PARTS)]

    def call(command: str, *arguments: object, epoch: str = EPOCH) -> bytes:
        return encode(*head, command, epoch, 10**15, 0, *arguments)

    is_new = side == "new"
    bounds = ["", ""] if is_new else []
    server.run([call("open", *bounds, "server", EPOCH, "marker", epoch=""), call("grant", LEASE, 10**7)])
    key = "bench/config/service-000042/replicas"
    queue = "bench/_kvdb/lock/a/_kvdb/"
    waiter = queue + "x"
    listing = ["list", f"[{queue}", f"({queue}z", "10000", "10000000", ""]
    if is_new:
        absent = ["exists", waiter, False, "exists", queue + "void/x", False]
        enter = plan(absent, ["put", waiter, 6, LEASE, False, True, *listing])
        leave = plan(["compare", waiter, False, 24, 6, False, True, False], ["delete", waiter, False])
        return {
            "put": [call("put", key, "v" * 100)],
            "get": [call("get", key)],
            "lock and release": [call("txn", enter, "v" * 60), call("txn", leave, LEASE)],
        }
    absent = [waiter, "", 0, "=", NO_LEASE, queue + "void/x", "", 0, "=", NO_LEASE]
    return {
        "put": [call("txn", 0, 5, 0, "put", key, "v" * 100, NO_LEASE, "")],
        "get": [call("txn", 0, 2, 0, "get", key)],
        "lock and release": [
            call("txn", 2, 11, 0, *absent, "put", waiter, "v" * 60, LEASE, "a", *listing),
            call("txn", 1, 3, 0, waiter, "", 24, "=", LEASE, "delete", waiter, ""),
        ],
    }


def compare(server: Server) -> None:
    source = Path("backends/redis/src")
    files = re.findall(r'include_str!\("(.*)"\)', (source / "script.rs").read_text())
    new = "".join((source / file).read_text() for file in files)
    old = subprocess.check_output(["git", "show", f"35e664a:{source}/store.lua"], text=True)
    sides = {side: open_store(server, side, script) for side, script in {"old": old, "new": new, "A/A": old}.items()}
    for operation in sides["old"]:
        rounds = [{side: server.measure(calls[operation]) for side, calls in sides.items()} for _ in range(ROUNDS)]
        for side in sides:
            ratio = median(times[side] / times["old"] for times in rounds)
            print(f"{operation}, {side}: {median(times[side] for times in rounds):.1f} µs, ratio {ratio:.2f}")


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "socket"
        command = ["target/servers/redis/usr/bin/redis", "--port", "0", "--unixsocket", str(path), "--save", ""]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            try:
                while not path.exists() and process.poll() is None:
                    time.sleep(0.1)
                compare(Server(path, process.pid))
            finally:
                process.kill()


if __name__ == "__main__":
    main()
