"""Releases an image, approves its steps, and reports what became of it. Several can run against one
service.

Usage: pipeline.py DIRECTORY SERVICE IMAGE

It needs canary.py beside it, and a token with the roles deployer and approver. Its last line is the
result: `live`, `superseded`, or `failed` with the cause, after the rollout's ID. The exit code is
0, 7 or 6, as in the CLI.
"""

import sys
from pathlib import Path

import grpc
from canary import Cluster, describe
from warren.v1 import rollout_pb2, service_pb2

# Another client was faster: it has replaced the rollout, or has given the approval.
TOO_LATE = {grpc.StatusCode.ABORTED, grpc.StatusCode.FAILED_PRECONDITION}
EXIT_CODES = {"live": 0, "failed": 6, "superseded": 7}


def steer(cluster, method, request):
    """Sends a decision about one rollout. If it's too late for that, the watch shows why."""
    try:
        cluster.rollouts(method, request)
    except grpc.RpcError as error:
        if error.code() not in TOO_LATE:
            raise


def wait(cluster, service, image, rollout_id):
    """Approves the steps of a rollout, rolls it back if it fails, and returns it once it has
    ended.
    """
    undo = rollout_pb2.RollbackServiceRequest(
        service_id=service, rollout_id=rollout_id, reason="it has failed"
    )
    for rollout in cluster.watch(service, rollout_id):
        if rollout.action_needed == rollout_pb2.ACTION_NEEDED_APPROVE:
            # A real pipeline would run its tests against the new version here.
            approval = rollout_pb2.ApproveRolloutRequest(
                service_id=service,
                rollout_id=rollout_id,
                step=rollout.step,
                comment=f"tested {image}",
            )
            steer(cluster, "ApproveRollout", approval)
        elif rollout.paused_by_failure and not rollout.outcome:
            steer(cluster, "RollbackService", undo)

    # This is how an error handler would clean up. It does nothing if the rollout is undone already.
    if rollout.outcome != rollout_pb2.ROLLOUT_OUTCOME_COMPLETED:
        steer(cluster, "RollbackService", undo)
    return rollout


def release(cluster, service, image):
    """Returns the rollout's ID, the result and the cause of a failure."""
    update = cluster.services(
        "UpdateService", service_pb2.UpdateServiceRequest(service_id=service, image=image)
    )
    if not update.queued and update.version == update.service.stable_version:
        # The image is that of the stable version. A rollout in progress is somebody else's, and now
        # rolls back.
        return "-", "live", ""
    if not update.rollout_id:
        return "-", "failed", "its first deployment has failed"

    rollout = wait(cluster, service, image, update.rollout_id)
    if rollout.outcome == rollout_pb2.ROLLOUT_OUTCOME_COMPLETED:
        return rollout.id, "live", ""
    if rollout.outcome in (
        rollout_pb2.ROLLOUT_OUTCOME_SUPERSEDED,
        rollout_pb2.ROLLOUT_OUTCOME_CANCELLED,
    ):
        return rollout.id, "superseded", ""
    return rollout.id, "failed", rollout_pb2.RollbackCause.Name(rollout.failure or rollout.trigger)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    try:
        rollout_id, result, cause = release(Cluster(Path(sys.argv[1])), sys.argv[2], sys.argv[3])
    except grpc.RpcError as error:
        sys.exit(describe(error))
    print(rollout_id, result, cause)
    sys.exit(EXIT_CODES[result])
