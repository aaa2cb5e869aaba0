"""Keeps baskets in a Quix Streams state store; see test_state.py. Arguments: ADDRESS TOPIC GROUP."""

import json
import sys

from quixstreams import Application


def update(event, key, _timestamp, _headers, state):
    if event["item"] is None:
        state.delete("basket")
    else:
        state.set("basket", sorted({*state.get("basket", []), event["item"]}))
    print(json.dumps([key.decode(), state.get("basket")]), flush=True)


address, topic, group = sys.argv[1:]
app = Application(broker_address=address, consumer_group=group, auto_offset_reset="earliest")
app.dataframe(app.topic(topic)).update(update, stateful=True, metadata=True)
app.run()
