"""Compiles in the Dockerfile's build stage, and copies the image's binary to the path in the argument."""

import os
import signal
import sys

from timeouts import bound

from rig import images
from rig.engine import running_engine


def main(output: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the build was cancelled"))
    with running_engine() as engine:
        images.prepare(engine)
        images.use_compiler(engine)
        build_id = f"--build-arg=LOCKGATE_BUILD_ID={os.environ['LOCKGATE_BUILD_ID']}"
        options = ["--progress=plain", "--file=deploy/Dockerfile", build_id, f"--tag={images.IMAGE}"]
        engine.docker("build", *options, ".", capture_output=False, timeout=bound(2 * 3600))
        container = engine.docker("create", images.IMAGE, "--version")
        engine.docker("cp", f"{container}:/usr/local/bin/lockgate", output)
        print(f"{output}: {engine.docker('start', '--attach', container)}")


if __name__ == "__main__":
    main(sys.argv[1])
