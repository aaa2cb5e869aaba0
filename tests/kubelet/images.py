"""Container images from local programs and their shared libraries, so that the node needs no registry."""

import hashlib
import json
import platform
import re
import shutil
import tarfile
import tempfile
from pathlib import Path

from support import image
from support.tools import program, run

PAUSE = "localhost/pause:1"


def import_image(name, programs, config):
    """Imports one layer into containerd. `programs` maps names in /usr/local/bin to local files."""
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        content = directory / "content"
        content.mkdir()
        with tarfile.open(content / "layer.tar", "w", dereference=True) as layer:
            for command, source in programs.items():
                run("strip", "--strip-debug", "-o", directory / command, source)
                layer.add(directory / command, f"usr/local/bin/{command}")
            # The image has no loader cache, so libraries go to a default directory. The loader keeps its path.
            for is_found, library in set(re.findall(r"(=> )?(/\S+) \(0x", run("ldd", *programs.values()))):
                layer.add(library, f"usr/lib/{Path(library).name}" if is_found else library)
        with (content / "layer.tar").open("rb") as layer:
            digest = hashlib.file_digest(layer, "sha256").hexdigest()
        description = {
            "os": "linux",
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        (content / "config.json").write_text(json.dumps(description))
        manifest = {"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}
        (content / "manifest.json").write_text(json.dumps([manifest]))
        run("ctr", "--namespace=k8s.io", "images", "import", shutil.make_archive(directory / "image", "tar", content))


def import_pause():
    import_image(PAUSE, {"sleep": program("sleep")}, {"Entrypoint": ["/usr/local/bin/sleep", "infinity"]})


def import_lockgate(tag, binary):
    """The image has the Dockerfile's user, environment, volume and entry point."""
    config = {
        "User": ":".join(map(str, image.USER)),
        "Env": ["PATH=/usr/local/bin", *map("=".join, image.ENVIRONMENT.items())],
        "Entrypoint": image.ENTRYPOINT,
        "Cmd": image.COMMAND,
        "Volumes": {image.VOLUME: {}},
    }
    import_image(f"localhost/lockgate:{tag}", {"lockgate": binary, "cat": program("cat")}, config)
