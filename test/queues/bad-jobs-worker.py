"""A worker of bad-jobs.ts in Python. Its argument is `blocking` or `asyncio`."""

import asyncio
import logging
import os
import signal
import sys
import threading

import flotilla

OPTIONS = {"ttl": 5, "attempts": 3, "backoff": 0.1, "failed": "failed/", "concurrency": 2}


def writes_of(job):
    number, kind = job.entry.text.split()
    os.write(1, f"{number}\n".encode())
    if kind == "kills":
        os.kill(os.getpid(), signal.SIGKILL)
    if kind == "fails":
        raise ValueError("bad job")
    return [flotilla.Increment(f"count/{number}")]


def finish(job):
    return job.finish(writes_of(job))


async def main():
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with flotilla.AsyncClient() as client:
        await client.work("jobs/", finish, stop=stop, **OPTIONS)


logging.disable()
if sys.argv[1] == "asyncio":
    asyncio.run(main())
else:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    with flotilla.Client() as client:
        client.work("jobs/", finish, stop=stop, **OPTIONS)
