"""Sends a file and reads it back, and kills the node in use: at full size on both ways.

It is a program of its own, so that its peak of memory is that of the transfer.
"""

import hashlib
import io
import json
import random
import re
import sys
import time
from pathlib import Path

from support import IS_FULL, PATIENCE, begin_at, kill, revive

import flotilla


def peak_mib() -> float:
    return int(re.search(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[1]) / 1024


class KillingFile(io.FileIO):
    has_killed = False

    def read(self, size=-1):
        if not self.has_killed and self.tell() > self.middle:
            self.has_killed = True
            kill(2)
        return super().read(size)


def main(path: str, size: int) -> None:
    sent, received = hashlib.sha256(), hashlib.sha256()
    with open(path, "wb") as file:
        for _ in range(size // 100_000):
            file.write(piece := random.randbytes(100_000))
            sent.update(piece)
    with flotilla.Client(timeout=PATIENCE) as client:
        client.get("transfer")
        before, start = peak_mib(), time.monotonic()
        with KillingFile(path) as file:
            file.middle = size // 4
            begin_at(client, 2).upload("transfer", file)
        upload_seconds = time.monotonic() - start
        assert file.has_killed
        if IS_FULL:
            revive()
        done, start = 0, time.monotonic()
        with begin_at(client, 1).download("transfer") as download:
            for piece in download:
                if IS_FULL and done <= size // 4 < done + len(piece):
                    kill(1)
                done += len(piece)
                received.update(piece)
        download_seconds = time.monotonic() - start
    assert (done, received.digest()) == (size, sent.digest())
    figures = {"before_mib": before, "peak_mib": peak_mib()}
    print(json.dumps(figures | {"upload_s": upload_seconds, "download_s": download_seconds}))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
