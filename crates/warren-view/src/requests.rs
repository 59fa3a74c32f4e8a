//! How slow and failed requests are shown.

use crate::format::latency;
use warren_wire::v1;

/// One request in a line, without its time and node:
/// `502 (reset) 12ms GET /cart from 192.0.2.7 to v3 t41`.
#[must_use]
pub fn describe(request: &v1::LoggedRequest) -> String {
    if request.omitted > 0 {
        return format!("at least {} more in this minute weren't kept", request.omitted);
    }

    let mut words =
        vec![request.status.map_or_else(|| "no response".into(), |code| code.to_string())];
    if !request.reason.is_empty() {
        words.push(format!("({})", request.reason));
    }
    words.push(latency(request.duration_ms as f64));

    if request.method.is_empty() {
        words.push("connection".to_owned());
    } else {
        words.push(format!("{} {}", request.method, request.path));
    }

    words.push(format!("from {}", request.client));
    if !request.task_id.is_empty() {
        words.push(format!("to v{} {}", request.version, request.task_id));
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_only_what_is_known() {
        let closed = v1::LoggedRequest {
            client: "192.0.2.7".into(),
            reason: "reset".into(),
            duration_ms: 12,
            ..Default::default()
        };
        assert_eq!(describe(&closed), "no response (reset) 12ms connection from 192.0.2.7");

        let failed = v1::LoggedRequest {
            status: Some(502),
            method: "GET".into(),
            path: "/cart".into(),
            task_id: "t41".into(),
            version: 3,
            ..closed
        };
        assert_eq!(describe(&failed), "502 (reset) 12ms GET /cart from 192.0.2.7 to v3 t41");
    }
}
