"""Builds stand-ins for the official images from Debian, conda-forge and PyPI packages."""

import hashlib
import shutil
import sys

from server import HERE, Server, run

PACKAGES = {
    "nginx": "nginx",
    "mariadb": "mariadb-server mariadb-client-core",
    "wordpress": "php8.2-fpm php8.2-mysql php8.2-xml php8.2-mbstring wordpress wordpress-theme-twentytwentyone",
    "gitea": "git bash",
    "redis": "redis-server",
    "python": "python3",
    "caddy": "",
    "miniflux": "",
    "postgres": "",
}
# APT is told that these are installed, since only maintainer scripts and unused features need them.
OMITTED = """adduser debconf dpkg init-system-helpers iproute2 perl ucf systemd apache2 libapache2-mod-php php-gd
    default-mysql-client galera-4 rsync socat lsof libdbi-perl liberror-perl passwd procps gawk""".split()
USERS = {
    "root": 0,
    "www-data": 33,
    "nginx": 101,
    "redis": 998,
    "mysql": 999,
    "git": 1000,
    "nobody": 65534,
}
WHEELS = "rq==2.3.2 rq-dashboard==0.8.2.2 redis==5.2.1 flask==3.0.3 gunicorn==23.0.0 click<8.2 async-timeout six"
RESTIC_IMAGE = "restic/restic:0.18.1"

# Tags, and the stages of images/Dockerfile that they name. A stage comes after those that it builds
# on.
TAGS = {
    "nginx:1.22": "nginx",
    "mariadb:10.11": "mariadb",
    "mariadb:10.11-r2": "mariadb-rebuilt",
    "wordpress:6.1-fpm": "wordpress",
    "acme/wordpress:slim": "wordpress-slim",
    "acme/wordpress:uploads": "wordpress-uploads",
    "gitea/gitea:1.25.4": "gitea",
    "gitea/gitea:1.25.5": "gitea-patched",
    "redis:7": "redis",
    "acme/python-rq:1": "python",
    "acme/python-rq:2": "python-drifted",
    "acme/python-flask:1": "python",
    "caddy:2": "caddy",
    "miniflux/miniflux:2.2.6": "miniflux",
    # Debian testing's version, which was 2.3.3 when this was written.
    "miniflux/miniflux:2.3": "miniflux-upgraded",
    "postgres:15": "postgres",
    "postgres:17": "postgres-next",
}


def unpack(packages, directory):
    """Unpacks Debian packages, their dependencies and BusyBox into `directory`/tree."""
    tree = directory / "tree"
    (directory / "partial").mkdir(parents=True)
    entry = "Package: {}\nStatus: install ok installed\nVersion: 99:99\nArchitecture: all\nMulti-Arch: allowed\n\n"
    (directory / "status").write_text("".join(map(entry.format, OMITTED)))
    options = [
        "APT::Sandbox::User=root",
        "Debug::NoLocking=1",
        f"Dir::State::status={directory}/status",
        f"Dir::Cache::archives={directory}",
        "Dir::Cache::pkgcache=",
        "Dir::Cache::srcpkgcache=",
    ]
    run(
        "apt-get",
        "install",
        "--yes",
        "--download-only",
        "--no-install-recommends",
        *(f"-o{option}" for option in options),
        "busybox",
        "dash",
        *packages.split(),
    )

    for name in ("bin", "sbin", "lib", "lib64"):
        (tree / "usr" / name).mkdir(parents=True)
        (tree / name).symlink_to(f"usr/{name}")
    script = (
        'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink --exclude gconv '
        "--exclude=./usr/share/{doc,info,locale,man,zoneinfo/right}"
    )
    for package in directory.glob("*.deb"):
        run("bash", "-o", "pipefail", "-c", script, package, cwd=tree)

    run("install", "-d", "-m", "1777", tree / "tmp")
    run("chroot", tree, "/bin/busybox", "--install", "-s", "/usr/bin")
    (tree / "etc/passwd").write_text(
        "".join(f"{name}:x:{n}:{n}::/data/{name}:/bin/sh\n" for name, n in USERS.items())
    )
    (tree / "etc/group").write_text("".join(f"{name}:x:{n}:\n" for name, n in USERS.items()))


def add_programs(name, directory):
    """Adds what Debian 12 doesn't have."""
    if name == "gitea":
        for version in ("1.25.4", "1.25.5"):
            install_conda(directory, version, "--no-deps", f"gitea={version}")
            run(
                "install",
                "-D",
                directory / version / "bin/gitea",
                directory / f"tree/app/{version}/gitea",
            )

    if name == "python":
        pip = [sys.executable, "-m", "pip", "install", "--no-cache-dir", "--target"]
        run(*pip, directory / "tree/opt/packages", *WHEELS.split())
        run(*pip, directory / "tree/opt/drifted", "--no-deps", "flask==2.1.3")

    if name == "caddy":
        install_conda(directory, "caddy", "--no-deps", "caddy=2.11.2")
        run("install", directory / "caddy/bin/caddy", directory / "tree/usr/bin")

    if name == "miniflux":
        for suite in ("trixie", "forky"):
            run(
                HERE / "../../helpers/unpack",
                "--suite",
                suite,
                directory / "tree/opt" / suite,
                "miniflux",
            )

    if name == "postgres":
        for version in ("15", "17"):
            prefix = f"/opt/{version}"
            install_conda(
                directory, f"tree{prefix}", "--relocate-prefix", prefix, f"postgresql={version}"
            )


def install_conda(directory, prefix, *arguments):
    """Installs packages from conda-forge into `directory`/`prefix`."""
    run(
        "micromamba",
        "create",
        "--yes",
        "--root-prefix",
        directory / "mamba",
        "--prefix",
        directory / prefix,
        "--override-channels",
        "--channel",
        "conda-forge",
        *arguments,
    )


def prepare(work):
    """Builds all images in the server that the others are cloned from, unless they are up to
    date.
    """
    recipes = sorted(path for path in (HERE / "images").iterdir())
    stamp = (
        work
        / "template"
        / hashlib.sha256(b"".join(path.read_bytes() for path in recipes)).hexdigest()
    )
    if stamp.exists():
        return

    with Server(work / "template", visible=[HERE, work]) as server:
        for name, packages in PACKAGES.items():
            if server.run("docker", "images", "--quiet", f"unpacked/{name}"):
                continue
            print(f"unpacking {name}", flush=True)
            directory = work / "unpacked"
            shutil.rmtree(directory, ignore_errors=True)
            unpack(packages, directory)
            add_programs(name, directory)
            server.run(
                "sh",
                "-c",
                'tar -cC "$0" . | docker import - "$1"',
                directory / "tree",
                f"unpacked/{name}",
            )
            shutil.rmtree(directory)

        for tag, stage in TAGS.items():
            print(f"building {tag}", flush=True)
            server.run(
                "DOCKER_BUILDKIT=0",
                "docker",
                "build",
                "--network=none",
                "--force-rm",
                "--tag",
                tag,
                "--target",
                stage,
                HERE / "images",
            )
    stamp.touch()


def prepare_with_restic(work):
    """Like `prepare`, and adds a stand-in for restic's image."""
    prepare(work)
    with Server(work / "template", visible=[HERE, work]) as server:
        if not server.run("docker", "images", "--quiet", RESTIC_IMAGE):
            layer = run(HERE / "../../data/images/build", "restic", work / "layers").splitlines()[
                -1
            ]
            server.run(
                "docker",
                "import",
                "--change",
                'ENTRYPOINT ["/usr/bin/restic"]',
                layer,
                RESTIC_IMAGE,
            )
