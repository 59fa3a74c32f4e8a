"""What happens to a cluster in a year.

Each event returns once its cause is gone, and only helps the apps as Warren or its guides ask.
"""

import collections
import enum
import socket
import time

import internet
from apps import BIND_MOUNT, HTTPS_HOST
from case import RELEASES
from machines import isolated
from observer import FULL_DISK, MESSAGE_SECONDS_MAX
from server import wait_until

# The trial's releases that can follow each other in any order, and its bad ones that Warren is
# known to stop.
HEALTHY = "h01 h02 h03 h04 h05 h08 h10 h13 h16 h19 h20".split()
BAD = "b01 b02 b03 b04 b05 b06 b07 b08 b09 b10 b14 b16 b18".split()
# Those that are refused before anything changes, with words of the refusal.
REFUSED = {"b08": "gitea/gitea", "b09": "listen", "b10": "--accept leaves-data"}
EXIT_ROLLED_BACK = 6
NODE_DOWN = "The node is down"
PROBATION_SECONDS = 300
# How long a fault goes on after Warren has told of it, so that the apps' own outages are long
# enough to be checked.
LINGER_SECONDS = (0, 45)


class Impact(enum.Enum):
    """The most that an event may do."""

    # No request fails, and there's no alarm.
    UNNOTICED = enum.auto()
    # Requests fail while a database restarts, but there's no alarm.
    BRIEF = enum.auto()
    # There may be alarms.
    OUTAGE = enum.auto()


Event = collections.namedtuple("Event", "happen impact restarts_tasks")
EVENTS = {}


def event(impact, restarts_tasks=False):
    """Registers a function that takes the soak and a random number generator. With
    `restarts_tasks`, it may leave a service without a task for a few seconds, outside of a rollout.
    """

    def register(function):
        EVENTS[function.__name__] = Event(function, impact, restarts_tasks)
        return function

    return register


def choose_release(soak, random, names):
    """Returns an app, and one of these releases that changes it."""
    for name in random.sample(names, len(names)):
        app = soak.cluster.apps[RELEASES[name]["app"]]
        if name != app.release and (name in HEALTHY or app.files(app.release, name)):
            soak.describe(f"{app.name}: {RELEASES[name]['what']}")
            return app, name
    raise RuntimeError("no release applies")


def choose_machine(soak, random, spare_veteran=True):
    """Prefers servers with volumes, because losing them takes an app down."""
    machines = [
        machine
        for machine in soak.cluster.machines
        if not (spare_veteran and machine is soak.veteran)
    ]
    homes = {volume["node"] for volume in soak.cluster.volumes()}
    [machine] = random.choices(
        machines, [3 if machine.name in homes else 1 for machine in machines]
    )
    soak.describe(machine.name)
    return machine


@event(Impact.BRIEF)
def good_deploy(soak, random):
    app, release = choose_release(soak, random, HEALTHY)
    app.check_out(release)
    # Each release is a change to the original project, so it undoes the upgrade of an earlier one.
    soak.cluster.warren("deploy", "--accept=older-image", app=app)
    app.release = release


@event(Impact.OUTAGE)
def bad_deploy(soak, random):
    app, release = choose_release(soak, random, BAD)
    app.check_out(app.release, release)
    start = time.time()
    done = soak.cluster.attempt("deploy", app=app)
    error = done.stderr.partition("error: ")[2]

    if done.returncode in (0, EXIT_ROLLED_BACK):
        wait_until(
            "a message about the bad release",
            PROBATION_SECONDS,
            lambda: soak.cluster.inbox.since(start, "event"),
        )
    elif release not in REFUSED or REFUSED[release] not in error:
        soak.report(f"the deploy exited with {done.returncode}: {done.stderr[-500:]}")

    wait_until(
        "the bad release is gone", 120, lambda: RELEASES[release]["sign"] not in app.description()
    )


@event(Impact.BRIEF)
def rotate_secret(soak, random):
    app = soak.cluster.apps["queue"]
    app.secret = random.randbytes(8).hex()
    app.check_out(app.release)
    soak.cluster.warren("deploy", app=app)
    if app.secret not in app.description():
        soak.report("no task has the new secret")


def served_certificates(cluster):
    """The serial numbers of the certificates that the servers present."""
    serials = set()
    for machine in cluster.machines:
        stream = socket.create_connection((machine.address, 443), 10)
        with cluster.internet.browser_tls.wrap_socket(stream, server_hostname=HTTPS_HOST) as tls:
            serials.add(tls.getpeercert()["serialNumber"])
    return serials


@event(Impact.UNNOTICED)
def renew_certificate(soak, _):
    old = served_certificates(soak.cluster)
    soak.cluster.warren("certificate", "renew", HTTPS_HOST)
    wait_until(
        "every server has the new certificate",
        60,
        lambda: old.isdisjoint(served_certificates(soak.cluster)),
    )


@event(Impact.UNNOTICED)
def rotate_ca(soak, _):
    soak.cluster.warren("cluster", "rotate-ca", "--again", "--yes")


@event(Impact.UNNOTICED)
def back_up(soak, _):
    soak.cluster.warren("backup", "run")
    soak.cluster.warren("backup", "verify")


@event(Impact.BRIEF, restarts_tasks=True)
def restore_bind_mount(soak, random):
    """Only writes between the backup and the end of the restore may be lost, and those must be."""
    app = soak.cluster.apps["queue"]
    saved = len(app.visitors.acknowledged)
    soak.cluster.warren("backup", "run", app.name)
    mistake = f"mistake-{random.randbytes(4).hex()}"
    if not app.site.write(mistake)[0]:
        raise RuntimeError("the shop takes no orders after a backup")

    soak.cluster.warren("volume", "restore", BIND_MOUNT, "--yes")
    app.abandoned.update(app.visitors.acknowledged[saved:])
    wait_until("the shop lists its orders", 60, lambda: app.site.stored() is not None)
    if mistake in app.site.stored():
        soak.report("the restore kept an order from after the backup")


@event(Impact.BRIEF, restarts_tasks=True)
def move_volume(soak, random):
    volume = random.choice(soak.cluster.volumes())
    target = random.choice(
        [machine for machine in soak.cluster.machines if machine.name != volume["node"]]
    )
    soak.describe(f"{volume['name']} from {volume['node']} to {target.name}")
    soak.cluster.warren("volume", "move", volume["name"], "--to", target.name)


@event(Impact.UNNOTICED)
def reload_ufw(soak, _):
    for machine in soak.cluster.machines:
        machine.run("ufw reload")
    # A fault may take a probe or two to show.
    time.sleep(15)


@event(Impact.OUTAGE, restarts_tasks=True)
def flush_nftables(soak, random):
    """Debian's nftables.service does this. Warren repairs its own rules, but can only ask for
    Docker's.
    """
    machine = choose_machine(soak, random, spare_veteran=False)
    machine.run("nft flush ruleset && ufw disable && ufw --force enable")
    soak.observer.expect_alarm(machine.name, "firewall rules are gone")
    machine.run("systemctl restart docker")


@event(Impact.OUTAGE, restarts_tasks=True)
def restart_docker(soak, random):
    choose_machine(soak, random, spare_veteran=False).run("systemctl restart docker")


@event(Impact.UNNOTICED)
def kill_warren(soak, random):
    choose_machine(soak, random).run("systemctl kill --kill-whom=main --signal=KILL warren")
    time.sleep(15)


@event(Impact.OUTAGE)
def reboot(soak, random):
    machine = choose_machine(soak, random)
    machine.shut_down()
    time.sleep(random.uniform(5, 30))
    machine.boot()


@event(Impact.OUTAGE)
def power_cut(soak, random):
    machine = choose_machine(soak, random)
    machine.cut_power()
    soak.observer.expect_alarm(machine.name, NODE_DOWN)
    # By then, a message must have named the apps that it took down too.
    time.sleep(MESSAGE_SECONDS_MAX)

    for log, zeros in machine.repair_redis_logs().items():
        soak.describe(f"cut {zeros} zeros off the end of {log}")
    machine.boot()


@event(Impact.OUTAGE)
def partition(soak, random):
    machine = choose_machine(soak, random, spare_veteran=False)
    with isolated(machine):
        soak.observer.expect_alarm(machine.name, NODE_DOWN)
        time.sleep(random.uniform(*LINGER_SECONDS))


@event(Impact.OUTAGE)
def fill_disk(soak, random):
    machine = choose_machine(soak, random)
    # fallocate keeps what it got before it failed, and dd takes the last blocks.
    machine.attempt(
        "fallocate --length 1T /var/lib/docker/filler; dd if=/dev/zero of=/var/lib/docker/filler.rest"
    )
    soak.observer.expect_alarm(machine.name, FULL_DISK)
    time.sleep(random.uniform(*LINGER_SECONDS))
    machine.run("rm -f /var/lib/docker/filler /var/lib/docker/filler.rest")


@event(Impact.BRIEF, restarts_tasks=True)
def replace_server(soak, random):
    """Follows "Before you take a node out of service" in the storage guide."""
    cluster = soak.cluster
    old = choose_machine(soak, random)
    cluster.add_server()
    cluster.remove_from_dns(old)

    cluster.warren("node", "drain", old.name, "--move-volumes", "--wait")
    cluster.log("commands", old.run("warren cluster leave --force --yes"))
    old.shut_down()
    old.disk_image.unlink()


@event(Impact.OUTAGE)
def lose_server(soak, random):
    """Follows the guide to disaster recovery. Only writes after the backup may be lost."""
    cluster = soak.cluster
    lost = choose_machine(soak, random)
    affected = {
        cluster.apps[volume["app"]] for volume in cluster.volumes() if volume["node"] == lost.name
    }
    saved = {app: len(app.visitors.acknowledged) for app in affected}
    cluster.warren("backup", "run")

    lost.cut_power()
    lost.disk_image.unlink()
    soak.observer.expect_alarm(lost.name, NODE_DOWN)
    for app in affected:
        app.abandoned.update(app.visitors.acknowledged[saved[app] :])

    cluster.remove_from_dns(lost)
    new = cluster.add_server()
    cluster.warren("node", "replace", lost.name, "--with", new.name, "--yes")


def lose_cluster(soak):
    """Follows the guide to disaster recovery for the loss of all servers, and so can only come
    last.
    """
    cluster = soak.cluster
    saved = {app: len(app.visitors.acknowledged) for app in cluster.apps.values()}
    cluster.warren("backup", "run")

    for lost in list(cluster.machines):
        lost.cut_power()
        lost.disk_image.unlink()
        cluster.remove_from_dns(lost)
    for app, count in saved.items():
        app.abandoned.update(app.visitors.acknowledged[count:])

    cluster.add_server(
        [
            f"--restore={internet.BUCKET}",
            f"--env-file={cluster.internet.bucket_credentials}",
            f"--key-file={cluster.backup_key}",
        ]
    )


def schedule(random):
    """Yields names of events for ever. Each round has all of them, and more releases than anything
    else.
    """
    while True:
        names = [*EVENTS, *["good_deploy"] * 3, "bad_deploy"]
        random.shuffle(names)
        yield from names
