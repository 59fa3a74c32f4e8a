"""Starts a canary over gRPC, watches it until it gets traffic, and rolls it back.

Usage: canary.py DIRECTORY SERVICE IMAGE

`warren context export` writes DIRECTORY. The guide "Use the gRPC API" shows how to generate the `warren` package.
"""

import sys
from pathlib import Path

import grpc
from google.rpc import error_details_pb2
from grpc_status import rpc_status
from warren.v1 import rollout_pb2, rollout_pb2_grpc, service_pb2, service_pb2_grpc

# An update includes pulling its image.
TIMEOUT_SECONDS = 600


def connect(directory):
    credentials = grpc.composite_channel_credentials(
        grpc.ssl_channel_credentials((directory / "ca.pem").read_bytes()),
        grpc.access_token_call_credentials((directory / "token").read_text()),
    )
    # A manager's certificate has this name rather than its address.
    options = [("grpc.ssl_target_name_override", (directory / "server-name").read_text())]
    return grpc.secure_channel((directory / "address").read_text(), credentials, options)


def watch(rollouts, service, rollout_id, until_phase=None):
    """Prints each phase of a rollout. Returns it once it has ended, or has reached `until_phase`."""
    request = rollout_pb2.WatchRolloutRequest(service_id=service, rollout_id=rollout_id)
    last_phase = None

    for update in rollouts.WatchRollout(request, timeout=TIMEOUT_SECONDS):
        rollout = update.rollout
        if rollout.id != rollout_id:
            if rollout.queued.id != rollout_id:
                break
            continue

        if rollout.phase != last_phase:
            print(rollout_pb2.RolloutPhase.Name(rollout.phase))
            last_phase = rollout.phase
        if rollout.outcome or rollout.phase == until_phase:
            return rollout

    sys.exit(f"the update was dropped, or {service} was deleted")


def try_canary(channel, service, image):
    services = service_pb2_grpc.ServicesStub(channel)
    rollouts = rollout_pb2_grpc.RolloutsStub(channel)

    update = service_pb2.UpdateServiceRequest(
        service_id=service,
        image=image,
        strategy=rollout_pb2.CANARY,
        update_config=service_pb2.UpdateConfig(canary_steps=[10, 50, 100]),
    )
    rollout_id = services.UpdateService(update, timeout=TIMEOUT_SECONDS).rollout_id
    if not rollout_id:
        sys.exit(f"{service} already runs {image}")

    rollout = watch(rollouts, service, rollout_id, until_phase=rollout_pb2.ROLLOUT_PHASE_HOLDING)
    if rollout.outcome:
        sys.exit(f"the canary ended early: {rollout.reason}")
    print(f"v{rollout.to_version} gets {rollout.weight_per_mille / 10:g}% of the traffic")

    # Naming the version is safe even if Warren has just rolled back by itself.
    rollback = rollout_pb2.RollbackServiceRequest(service_id=service, to_version=rollout.from_version)
    rollouts.RollbackService(rollback, timeout=TIMEOUT_SECONDS)
    rollout = watch(rollouts, service, rollout_id)
    print(rollout_pb2.RolloutOutcome.Name(rollout.outcome))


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
        with connect(Path(sys.argv[1])) as channel:
            try_canary(channel, sys.argv[2], sys.argv[3])
    except grpc.RpcError as error:
        sys.exit(describe(error))
