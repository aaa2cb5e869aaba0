"""Prints the client's log, and runs the commands `call`, `drop` and `end`. Argument: blocking, asyncio or forked."""

import asyncio
import logging
import os
import sys

import lockgate

logging.addLevelName(logging.WARNING, "LOCKGATE_DISCONNECTED")
logging.addLevelName(logging.INFO, "LOCKGATE_RECONNECTED")
logging.basicConfig(stream=sys.stdout, level=logging.INFO, format="%(levelname)s %(message)s")
style = sys.argv[1]
client = lockgate.AsyncClient() if style == "asyncio" else lockgate.Client()
if style == "forked" and os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
for line in sys.stdin:
    if line == "end\n":
        break
    if line == "drop\n":
        client = None
    elif style == "asyncio":
        asyncio.run(client.list_topics())
    else:
        client.list_topics()
    os.write(1, line.encode())
