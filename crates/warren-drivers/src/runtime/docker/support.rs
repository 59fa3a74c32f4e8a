//! Recognizes engines that speak Docker's API, but on which Warren's network can't work.

use bollard::models::{SystemInfo, SystemVersion};

const INSTALL: &str = "Install Docker Engine, and run it as root";

/// Why Warren refuses this engine, and what to do about it. `None` if it's supported.
pub(super) fn unsupported_reason(version: &SystemVersion, info: &SystemInfo) -> Option<String> {
    if version.components.iter().flatten().any(|component| component.name.contains("Podman")) {
        return Some(format!("this is Podman, which Warren doesn't support. {INSTALL}"));
    }

    // In both cases, the bridge isn't in this machine's network namespace.
    if info.security_options.iter().flatten().any(|option| option == "name=rootless") {
        return Some(format!("Warren can't reach the containers of rootless Docker. {INSTALL}"));
    }
    if info.operating_system.as_deref() == Some("Docker Desktop") {
        return Some(format!("Warren can't reach the containers of Docker Desktop. {INSTALL}"));
    }

    let firewall = info.firewall_backend.as_ref().and_then(|firewall| firewall.driver.as_deref());
    if firewall.is_some_and(|driver| driver.starts_with("nftables")) {
        return Some(
            "Warren doesn't support Docker's nftables backend. Remove \"firewall-backend\" from \
             /etc/docker/daemon.json, and restart Docker"
                .to_owned(),
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn objection_to(component: &str, info: Value) -> Option<String> {
        let version = json!({ "Components": [{ "Name": component, "Version": "1" }] });
        unsupported_reason(&from_value(version).unwrap(), &from_value(info).unwrap())
    }

    #[test]
    fn unsupported_engines_are_refused_by_name() {
        let firewall = |driver| json!({ "FirewallBackend": { "Driver": driver } });
        assert_eq!(objection_to("Engine", firewall("iptables+firewalld")), None);

        for (component, info, name) in [
            ("Podman Engine", json!({}), "Podman"),
            ("Engine", firewall("nftables+firewalld"), "nftables"),
            ("Engine", json!({ "SecurityOptions": ["name=rootless"] }), "rootless"),
            ("Engine", json!({ "OperatingSystem": "Docker Desktop" }), "Desktop"),
        ] {
            assert!(objection_to(component, info).unwrap().contains(name));
        }
    }
}
