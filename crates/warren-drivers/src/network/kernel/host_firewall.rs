//! Finds out which ports ufw or firewalld keep closed, and how an operator would open them. Warren
//! never does.
//!
//! A machine can't send itself a packet from outside, so this reads the rules that they've put into
//! the kernel. Their own commands would take far longer.

use super::firewall::run;
use ipnet::Ipv4Net;
use std::fmt;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use warren_core::spec::Protocol;

/// A firewall that drops incoming connections unless a rule allows them. It's displayed as its
/// name.
#[derive(Clone, Debug)]
pub struct HostFirewall {
    kind: Kind,
    rules: Vec<Rule>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Ufw,
    Firewalld,
}

/// An absent or empty condition matches everything.
#[derive(Clone, Debug, Default)]
struct Rule {
    source: Option<Ipv4Net>,
    protocol: Option<Protocol>,
    ports: Vec<RangeInclusive<u16>>,
    denies: bool,
}

impl HostFirewall {
    /// Reads the machine's IPv4 firewall. `None` if neither of the two is active, or its rules
    /// can't be read.
    pub async fn read() -> Option<Self> {
        // Docker holds the lock of iptables while it starts a container, which is just when a port
        // is checked.
        let iptables = run("iptables", &["-w", "10", "-S"], "").await.unwrap_or_default();
        if let Some(ufw) = Self::ufw(&iptables) {
            return Some(ufw);
        }
        Self::firewalld(&run("nft", &["list table inet firewalld"], "").await.ok()?)
    }

    /// Whether a rule names this port. Even one that denies it shows that the operator has made a
    /// choice.
    #[must_use]
    pub fn has_rule_for(&self, port: u16, protocol: Protocol) -> bool {
        self.rules.iter().any(|rule| !rule.ports.is_empty() && rule.covers(port, protocol))
    }

    /// Whether a rule lets at least one machine connect to this port.
    #[must_use]
    pub fn admits_some(&self, port: u16, protocol: Protocol) -> bool {
        self.rules.iter().any(|rule| !rule.denies && rule.covers(port, protocol))
    }

    /// Whether a rule lets `peer` connect to this port.
    #[must_use]
    pub fn admits(&self, peer: Ipv4Addr, port: u16, protocol: Protocol) -> bool {
        self.rules.iter().any(|rule| {
            !rule.denies
                && rule.covers(port, protocol)
                && rule.source.is_none_or(|source| source.contains(&peer))
        })
    }

    /// The shell command that opens these ports to everyone.
    #[must_use]
    pub fn command_to_open(&self, ports: &RangeInclusive<u16>, protocol: Protocol) -> String {
        let range = range_text(ports);
        match self.kind {
            Kind::Ufw => format!("sudo ufw allow {}/{protocol}", range.replace('-', ":")),
            Kind::Firewalld => firewall_cmd(&format!("--add-port={range}/{protocol}")),
        }
    }

    /// The shell command that keeps these ports closed on purpose.
    #[must_use]
    pub fn command_to_deny(&self, ports: &RangeInclusive<u16>, protocol: Protocol) -> String {
        let range = range_text(ports);
        match self.kind {
            Kind::Ufw => format!("sudo ufw deny {}/{protocol}", range.replace('-', ":")),
            Kind::Firewalld => firewall_cmd(&format!(
                "--add-rich-rule='rule port port={range} protocol={protocol} drop'"
            )),
        }
    }

    /// The shell command that opens a port to one other machine.
    #[must_use]
    pub fn command_to_admit(
        &self,
        peer: impl fmt::Display,
        port: u16,
        protocol: Protocol,
    ) -> String {
        match self.kind {
            Kind::Ufw => format!("sudo ufw allow from {peer} to any port {port} proto {protocol}"),
            Kind::Firewalld => firewall_cmd(&format!(
                "--add-rich-rule='rule family=ipv4 source address={peer} port port={port} \
                 protocol={protocol} accept'"
            )),
        }
    }

    /// The shell command that lets all packets from containers pass. `None` for ufw, which needs
    /// none.
    #[must_use]
    pub fn command_to_trust(&self, pool: Ipv4Net) -> Option<String> {
        (self.kind == Kind::Firewalld)
            .then(|| firewall_cmd(&format!("--zone=trusted --add-source={pool}")))
    }

    /// Parses the output of `iptables -S`.
    fn ufw(listed: &str) -> Option<Self> {
        if !listed.contains("-P INPUT DROP") || !listed.contains("-j ufw-user-input") {
            return None;
        }

        let mut rules = Vec::new();
        for line in listed.lines() {
            let is_by_hand =
                line.starts_with("-A INPUT ") || line.starts_with("-A ufw-before-input ");
            if line.starts_with("-A ufw-user-input ") || (is_by_hand && line.contains("--dport")) {
                rules.push(Rule::parse(line));
            }
        }
        Some(Self { kind: Kind::Ufw, rules })
    }

    /// Parses firewalld's nftables table. The rules of all zones count, so in doubt a port isn't
    /// called closed.
    fn firewalld(listed: &str) -> Option<Self> {
        let mut rules = Vec::new();
        for chain in listed.split("\tchain ").filter(|chain| chain.starts_with("filter_IN")) {
            for line in chain.lines().map(str::trim).filter(|line| !line.starts_with("ip6 ")) {
                let is_trusted = line.ends_with("_trusted");
                if is_trusted && (line.starts_with("goto ") || line.starts_with("jump ")) {
                    // The default zone accepts everything.
                    return None;
                }
                if is_trusted || line.contains(" dport ") {
                    rules.push(Rule::parse(line));
                }
            }
        }
        Some(Self { kind: Kind::Firewalld, rules })
    }
}

impl fmt::Display for HostFirewall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            Kind::Ufw => "ufw",
            Kind::Firewalld => "firewalld",
        })
    }
}

/// As in `80` or `8000-8010`.
fn range_text(ports: &RangeInclusive<u16>) -> String {
    if ports.len() > 1 {
        return format!("{}-{}", ports.start(), ports.end());
    }
    ports.start().to_string()
}

/// `--reload` would discard the operator's runtime rules, so the option is applied twice instead.
fn firewall_cmd(option: &str) -> String {
    format!("sudo firewall-cmd {option} && sudo firewall-cmd --permanent {option}")
}

impl Rule {
    /// Parses a rule in the syntax of iptables or nftables, and ignores the conditions that it
    /// doesn't know.
    fn parse(line: &str) -> Self {
        let mut rule = Self::default();
        let mut words = line.split_whitespace();
        while let Some(word) = words.next() {
            match word {
                "tcp" => rule.protocol = Some(Protocol::Tcp),
                "udp" => rule.protocol = Some(Protocol::Udp),
                "-s" | "saddr" => rule.source = words.next().and_then(parse_network),
                "--dport" | "--dports" | "dport" => {
                    let list = words.next().unwrap_or_default();
                    rule.ports = list.split(',').filter_map(parse_range).collect();
                }
                "DROP" | "REJECT" | "drop" | "reject" => rule.denies = true,
                _ => {}
            }
        }
        rule
    }

    fn covers(&self, port: u16, protocol: Protocol) -> bool {
        // A rule that opens a whole interface is usually for a VPN, which the cluster may not use.
        if self.ports.is_empty() && self.source.is_none() {
            return false;
        }
        self.protocol.is_none_or(|own| own == protocol)
            && (self.ports.is_empty() || self.ports.iter().any(|range| range.contains(&port)))
    }
}

fn parse_network(text: &str) -> Option<Ipv4Net> {
    text.parse().or_else(|_| text.parse::<Ipv4Addr>().map(Ipv4Net::from)).ok()
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once([':', '-']).unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UFW: &str = "-P INPUT DROP
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -j ufw-user-input
-A ufw-user-input -p tcp -m multiport --dports 22,80:90 -j ACCEPT
-A ufw-user-input -p tcp -m tcp --dport 5432 -j DROP
-A ufw-user-input -i tailscale0 -j ACCEPT
-A ufw-user-input -s 10.0.0.2/32 -j ACCEPT
-A ufw-user-input -s 10.0.0.3/32 -p udp -m udp --dport 7402 -j ACCEPT";

    const FIREWALLD: &str = "\tchain filter_INPUT_ZONES {
        ip saddr 10.0.0.2 goto filter_IN_trusted
        goto filter_IN_public
    }
    \tchain filter_IN_public_allow {
        tcp dport 80-90 accept
        tcp dport 5432 drop
        ip saddr 10.0.0.3 udp dport 7402 accept
    }";

    #[test]
    fn both_firewalls_are_read_alike() {
        for firewall in [HostFirewall::ufw(UFW), HostFirewall::firewalld(FIREWALLD)] {
            let firewall = firewall.unwrap();
            let named =
                [85, 5432, 443, 7402].map(|port| firewall.has_rule_for(port, Protocol::Tcp));
            assert_eq!(named, [true, true, false, false], "{firewall}");

            let admits = |host| firewall.admits([10, 0, 0, host].into(), 7402, Protocol::Udp);
            assert_eq!([2, 3, 4].map(admits), [true, true, false], "{firewall}");
        }
    }

    #[test]
    fn firewall_that_allows_by_default_closes_nothing() {
        assert!(HostFirewall::ufw(&UFW.replace("INPUT DROP", "INPUT ACCEPT")).is_none());
        assert!(HostFirewall::firewalld(&FIREWALLD.replace("public", "trusted")).is_none());
    }
}
