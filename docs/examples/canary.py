"""Starts a canary over gRPC, watches it until it gets traffic, and rolls it back.

Usage: canary.py DIRECTORY SERVICE IMAGE

`warren context export` writes DIRECTORY. The guide "Use the gRPC API" shows how to generate the
`warren` package.
"""

import sys
import time
import uuid
from pathlib import Path

import grpc
from google.rpc import error_details_pb2
from grpc_status import rpc_status
from warren.v1 import rollout_pb2, rollout_pb2_grpc, service_pb2, service_pb2_grpc

# An update includes pulling its image.
TIMEOUT_SECONDS = 600
# How long to keep trying while no manager responds.
FAILOVER_SECONDS = 120
# After these, a call may or may not have been carried out, so it's repeated with the same request
# ID.
TRANSIENT = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.UNKNOWN,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
}


class Cluster:
    """Calls the managers of a cluster, and turns to the next one when one fails."""

    def __init__(self, directory):
        credentials = grpc.composite_channel_credentials(
            grpc.ssl_channel_credentials((directory / "ca.pem").read_bytes()),
            grpc.access_token_call_credentials((directory / "token").read_text()),
        )
        options = [
            # A manager's certificate has this name rather than its address.
            ("grpc.ssl_target_name_override", (directory / "server-name").read_text()),
            # Without pings, a watch would never notice that its manager has lost power.
            ("grpc.keepalive_time_ms", 10_000),
            ("grpc.http2.max_pings_without_data", 0),
        ]
        addresses = (directory / "addresses").read_text().split()
        self.channels = [
            grpc.secure_channel(address, credentials, options) for address in addresses
        ]
        self.failing_since = None

    def services(self, method, request):
        return self.call(service_pb2_grpc.ServicesStub, method, request)

    def rollouts(self, method, request):
        return self.call(rollout_pb2_grpc.RolloutsStub, method, request)

    def call(self, stub, method, request):
        """Makes a call, which the cluster carries out once however often it's sent."""
        metadata = [("warren-request-id", str(uuid.uuid4()))]
        while True:
            try:
                send = getattr(stub(self.channels[0]), method)
                response = send(request, metadata=metadata, timeout=TIMEOUT_SECONDS)
                self.failing_since = None
                return response
            except grpc.RpcError as error:
                self.fail_over(error)

    def watch(self, service, rollout_id):
        """Yields a rollout now and after each change, until it has an outcome."""
        request = rollout_pb2.WatchRolloutRequest(service_id=service, rollout_id=rollout_id)
        while True:
            try:
                for update in rollout_pb2_grpc.RolloutsStub(self.channels[0]).WatchRollout(request):
                    self.failing_since = None
                    yield update.rollout
                return
            except grpc.RpcError as error:
                self.fail_over(error)

    def fail_over(self, error):
        self.failing_since = self.failing_since or time.monotonic()
        if (
            error.code() not in TRANSIENT
            or time.monotonic() - self.failing_since > FAILOVER_SECONDS
        ):
            raise error
        self.channels.append(self.channels.pop(0))
        time.sleep(0.5)


def follow(cluster, service, rollout_id, until_phase=None):
    """Prints each phase of a rollout. Returns it once it has ended, or has reached
    `until_phase`.
    """
    last_phase = None
    for rollout in cluster.watch(service, rollout_id):
        if rollout.phase != last_phase:
            print(rollout_pb2.RolloutPhase.Name(rollout.phase))
            last_phase = rollout.phase
        if rollout.phase == until_phase:
            break
    return rollout


def try_canary(cluster, service, image):
    update = service_pb2.UpdateServiceRequest(
        service_id=service,
        image=image,
        strategy=rollout_pb2.CANARY,
        update_config=service_pb2.UpdateConfig(canary_steps=[10, 50, 100]),
    )
    rollout_id = cluster.services("UpdateService", update).rollout_id
    if not rollout_id:
        sys.exit(f"{service} already runs {image}")

    rollout = follow(cluster, service, rollout_id, until_phase=rollout_pb2.ROLLOUT_PHASE_HOLDING)
    if rollout.outcome:
        sys.exit(f"the canary ended early: {rollout.reason}")
    print(f"v{rollout.to_version} gets {rollout.weight_per_mille / 10:g}% of the traffic")

    # Naming the rollout is safe even if Warren has just rolled it back, or somebody else has
    # started another.
    rollback = rollout_pb2.RollbackServiceRequest(service_id=service, rollout_id=rollout_id)
    undoing = cluster.rollouts("RollbackService", rollback).rollout
    print(rollout_pb2.RolloutOutcome.Name(follow(cluster, service, undoing.id).outcome))


def describe(error):
    """An error's code and message, followed by its details."""
    lines = [f"{error.code().name}: {error.details()}"]
    status = rpc_status.from_call(error)

    for detail in status.details if status else []:
        info = error_details_pb2.ErrorInfo()
        request = error_details_pb2.BadRequest()
        if detail.Unpack(info):
            lines.append(f"reason: {info.reason}")
            lines += [f"{key}: {value}" for key, value in info.metadata.items()]
        elif detail.Unpack(request):
            lines += [f"field: {violation.field}" for violation in request.field_violations]
    return "\n".join(lines)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    try:
        try_canary(Cluster(Path(sys.argv[1])), sys.argv[2], sys.argv[3])
    except grpc.RpcError as error:
        sys.exit(describe(error))
