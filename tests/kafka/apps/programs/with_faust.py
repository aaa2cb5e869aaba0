"""Keeps baskets in a Faust table; see test_state.py. Arguments: ADDRESS TOPIC GROUP."""

import json
import os
import sys

import faust

address, topic, group = sys.argv[1:]
# By default, Faust creates its topics with one replica.
app = faust.App(group, broker=f"kafka://{address}", topic_replication_factor=3, web_enabled=False)
baskets = app.Table("baskets")


@app.agent(app.topic(topic, key_type=str, key_serializer="raw"))
async def update(events):
    async for key, event in events.items():
        if event["item"] is None:
            baskets.pop(key, None)
        else:
            baskets[key] = sorted({*baskets.get(key, []), event["item"]})
        os.write(1, json.dumps([key, baskets.get(key)]).encode() + b"\n")


faust.Worker(app, loglevel="INFO", logfile=sys.stderr, quiet=True).execute_from_commandline()
