"""The Dockerfile's instructions, and the configuration of the image that they produce."""

import json
import shlex

from support.tools import DEPLOY

_lines = (DEPLOY / "Dockerfile").read_text().replace("\\\n", " ").splitlines()
INSTRUCTIONS = [tuple(line.split(None, 1)) for line in _lines if line and not line.startswith("#")]
# The last instruction of each kind.
_final = dict(INSTRUCTIONS)

USER = tuple(map(int, _final["USER"].split(":")))
ENVIRONMENT = dict(pair.split("=", 1) for pair in shlex.split(_final["ENV"]))
ENTRYPOINT = json.loads(_final["ENTRYPOINT"])
COMMAND = json.loads(_final["CMD"])
HEALTHCHECK = json.loads(_final["HEALTHCHECK"].split("CMD", 1)[1])
VOLUME = _final["VOLUME"]
# The directories that belong to the image's user.
OWNED = (
    dict(INSTRUCTIONS[: INSTRUCTIONS.index(("USER", _final["USER"]))])["RUN"]
    .split(f"install -d -o {USER[0]} -g {USER[1]} ")[1]
    .split()
)
