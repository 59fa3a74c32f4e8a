"""What the server finds in /mnt: the package, the images that it would otherwise pull, and the
cluster tests.
"""

import io
import json
import os
import shutil
import subprocess
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# The recipes of test/data/images, under the compose guide's names.
IMAGES = ("nginx:1.27", "postgres:17", "redis:7", "shop:base")


def build_disk(target, binaries, disk):
    """Writes an ext4 filesystem to `disk`. `binaries` maps `warren`, `web` and `e2e` to their
    paths.
    """
    files = disk.with_suffix("")
    files.mkdir()

    for name, path in binaries.items():
        subprocess.run(["strip", "-o", files / name, path], check=True)
    subprocess.run(
        [ROOT / "cmd/warren/packaging/build", files / "warren", files / "dist"],
        check=True,
        env={**os.environ, "GZIP_LEVEL": "1"},
        stdout=subprocess.DEVNULL,
    )
    for name in IMAGES:
        save_image(name, target / "test-images", files)

    subprocess.run(["mkfs.ext4", "-q", "-d", files, disk, "4G"], check=True)
    shutil.rmtree(files)


def save_image(name, cache, directory):
    """Writes RECIPE.tar, as `docker save` would."""
    recipe = name.split(":")[0]
    built = subprocess.check_output([ROOT / "test/data/images/build", recipe, cache], text=True)
    layers = [Path(line) for line in built.splitlines()]

    settings = json.loads((ROOT / "test/data/images" / recipe / "config.json").read_text())
    settings.setdefault("Env", []).append("PATH=/usr/local/bin:/usr/sbin:/usr/bin")
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{layer.stem}" for layer in layers]}
    documents = {
        "config.json": {
            "architecture": "amd64",
            "os": "linux",
            "config": settings,
            "rootfs": rootfs,
        },
        "manifest.json": [
            {
                "Config": "config.json",
                "RepoTags": [name],
                "Layers": [layer.name for layer in layers],
            }
        ],
    }

    with tarfile.open(directory / f"{recipe}.tar", "w") as archive:
        for layer in layers:
            archive.add(layer, layer.name)
        for path, document in documents.items():
            content = json.dumps(document).encode()
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
