//! The metrics of this crate.

warren_core::metrics! {
    /// Seconds that calls of the container runtime took, by runtime (docker, process), call and
    /// result (ok, or the kind of error).
    histogram warren_runtime_call_seconds(runtime, call, result);
    /// Seconds that health and readiness probes took, by kind (http, tcp, exec, grpc) and result
    /// (pass, fail).
    histogram warren_probe_seconds(kind, result);
}
