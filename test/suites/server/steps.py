"""The life of a server, in order. Each step starts where the last one ended."""

import http.client
import json
import re
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from files import ROOT
from vm import Failure, require, wait_until

# How many writes of each kind are acknowledged before the server is disrupted.
WRITES_BEFORE = 5
# The cluster tests that test/data/skips excuses on a kernel without WireGuard or netem.
KERNEL_TESTS = (
    "network::encrypted::kernel_contract::",
    "network::encrypted::guests_talk_encrypted_in_the_kernel",
    "network::sealed::public_nodes_encrypt_by_default_even_behind_nat",
    "testbed::outgoing_packets_can_be_delayed",
    "chaos::links::slow_links",
)


def check_the_server(server):
    server.type("systemctl is-system-running --wait")
    server.type("ufw allow 22/tcp && ufw --force enable")

    engine = json.loads(server.output("docker info --format json"))
    print(f"Linux {engine['KernelVersion']}, Docker {engine['ServerVersion']}")
    require(int(engine["ServerVersion"].split(".")[0]) >= 28, "Docker is too old")
    require(engine["CgroupVersion"] == "2", "there's no cgroup v2")
    require(
        any("apparmor" in option for option in engine["SecurityOptions"]),
        "Docker doesn't use AppArmor",
    )
    require("127.0.0.53" in server.output("cat /etc/resolv.conf"), "there's no systemd-resolved")


def install(server):
    server.type("apt-get install -o Dpkg::Use-Pty=0 --quiet --yes /mnt/dist/warren_*.deb")
    server.type("warren doctor")
    server.type("warren install")


def follow_the_first_guide(server):
    for version in ("v1", "v2"):
        changes = f"--change 'ENTRYPOINT [\"/web\"]' --change 'ENV VERSION={version}'"
        server.output(
            f"tar --create --directory /mnt web | docker import {changes} - web:{version}"
        )

    guide = "docs/guides/getting-started.md"
    compose = code_blocks(guide, "yaml")[0]
    server.write("hello/compose.yaml", compose)
    deploy_and_open_ports(server, "hello")
    type_commands(server, "hello", code_blocks(guide, "console")[2])
    require("v1" in server.get(8000, "/"), "visitors don't get v1")

    server.write("hello/compose.yaml", compose.replace("web:v1", "web:v2"))
    with ThreadPoolExecutor() as background:
        deploy = background.submit(server.type, "cd hello; warren deploy")
        while not deploy.done():
            server.get(8000, "/")
            time.sleep(1)
        deploy.result()
    require("v2" in server.get(8000, "/"), "visitors don't get v2")


def follow_the_compose_guide(server):
    server.output("ls /mnt/*.tar | xargs --max-args 1 --max-procs 2 docker load --input")

    guide = "docs/guides/compose.md"
    server.write("shop/compose.yaml", code_blocks(guide, "yaml")[0])
    server.write("shop/nginx.conf", code_blocks(guide, "nginx")[0])
    # No certificate authority can reach this server.
    server.write("shop/.env", code_blocks(guide, "ini")[0].replace(",tls=auto", ""))
    server.write("shop/Dockerfile", "FROM shop:base\nENV VERSION=v1\n")

    deploy_and_open_ports(server, "shop")
    type_commands(server, "shop", code_blocks(guide, "console")[0])
    wait_for_the_apps(server)


def restart_docker(server):
    with writes_survive(server):
        server.type("systemctl restart docker")


def reboot(server):
    with writes_survive(server):
        server.reboot()


def lose_power(server):
    with writes_survive(server):
        server.cut_power()
        server.boot()


def uninstall(server):
    server.type("warren uninstall --yes")
    server.type("apt-get purge -o Dpkg::Use-Pty=0 --quiet --yes warren")

    for what, command in {
        "containers": "docker ps --all --quiet",
        "networks": "docker network ls --filter type=custom --quiet",
        "processes": "pgrep --list-full '^warren'",
        "network devices": "ip -brief link | grep ^wr",
        "firewall rules": "nft list ruleset 2>&1 | grep --ignore-case --extended-regexp 'warren|\"wr'",
        "files": "find /etc /usr /var/lib -path /var/lib/docker -prune -o -name '*warren*' -print",
    }.items():
        left = server.attempt(command).stdout
        require(not left, f"these {what} are left:\n{left}")

    server.output("test -s /var/lib/docker/volumes/shop_data/_data/PG_VERSION")


def run_kernel_tests(server):
    # The tests' own engines would share the system's containerd.
    server.output("systemctl stop docker.socket docker containerd")

    for name in KERNEL_TESTS:
        said = server.type(
            f"WARREN_BIN=/mnt/warren WARREN_WEB_BIN=/mnt/web /mnt/e2e --test-threads 1 --nocapture {name}"
        )
        require("skipped " not in said and " 0 passed" not in said, f"{name} didn't run")


STEPS = (
    check_the_server,
    install,
    follow_the_first_guide,
    follow_the_compose_guide,
    restart_docker,
    reboot,
    lose_power,
    uninstall,
    run_kernel_tests,
)


def code_blocks(document, language):
    return re.findall(f"```{language}\n(.*?)```", (ROOT / document).read_text(), re.DOTALL)


def type_commands(server, directory, transcript):
    commands = re.findall(r"^[$#] (.*)", transcript, re.MULTILINE)
    require(commands, "the guide has lost its commands")
    for command in commands:
        server.type(f"cd {directory}; {command}")


def deploy_and_open_ports(server, directory):
    """The first deploy must say that ufw keeps visitors out, and what to do about it."""
    said = server.type(f"cd {directory}; warren deploy", status=1)
    commands = set(re.findall("`(sudo ufw allow .*?)`", said))
    require(commands, "there's no advice about ufw")

    for command in commands:
        server.type(command)


def place_order(server):
    return str(json.loads(server.get(80, "/checkout", "shop.example"))["order"])


def create_config(server):
    name = f"note-{uuid.uuid4().hex}"
    server.output(f"warren config create {name}", "text")
    return name


def wait_for_the_apps(server):
    """An order needs nginx, Django, PostgreSQL and Redis, and shipping it needs the worker. Returns
    its number.
    """
    wait_until("hello responds", lambda: require("v2" in server.get(8000, "/"), "it isn't v2"))
    order = wait_until("the shop takes an order", lambda: place_order(server))

    def is_shipped():
        require(json.loads(server.get(80, "/", "shop.example"))["shipped"], "not yet")

    wait_until("the worker ships it", is_shipped)
    wait_until("Warren finds no fault", lambda: server.output("warren doctor"))
    return order


@contextmanager
def writes_survive(server):
    """Writes to PostgreSQL and to Warren throughout the block. Then the apps must return, with all
    of those writes.
    """
    stop = threading.Event()
    orders = []
    configs = []

    def keep_writing(write, acknowledged):
        while not stop.wait(0.5):
            try:
                acknowledged.append(write(server))
            except (Failure, OSError, http.client.HTTPException):
                stop.wait(10)

    with ThreadPoolExecutor() as background:
        writers = [
            background.submit(keep_writing, place_order, orders),
            background.submit(keep_writing, create_config, configs),
        ]
        try:
            wait_until(
                "writes succeed",
                lambda: require(min(len(orders), len(configs)) >= WRITES_BEFORE, "too few"),
            )
            yield
        finally:
            stop.set()
        for writer in writers:
            writer.result()

    # A database that has lost an order may give its number to another.
    orders.append(wait_for_the_apps(server))
    require(len(set(orders)) == len(orders), f"an order number was used twice: {orders}")

    query = "psql --username shop --tuples-only --command 'select id from shop_order'"
    stored = server.output(f"warren service exec shop-db -- {query}").split()
    require(set(orders) <= set(stored), f"orders are lost: {set(orders) - set(stored)}")
    stored = server.output("warren config ls").split()
    require(set(configs) <= set(stored), f"configs are lost: {set(configs) - set(stored)}")

    print(f"All {len(orders)} acknowledged orders and {len(configs)} configs are there.")
    server.type("warren status")
