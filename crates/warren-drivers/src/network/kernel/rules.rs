//! Warren's firewall rules in `iptables` syntax, and the check that they're in effect.

use super::super::desired::Owner;
use super::super::state::Rules;
use std::fmt::Write as _;
use warren_core::objects::node::VIRTUAL_POOL;

/// A firewall table in which Warren has a chain.
pub(super) struct Table {
    pub(super) name: &'static str,
    /// The built-in chain that jumps to Warren's chain.
    base: &'static str,
    /// The suffix of the name of Warren's chain.
    hook: &'static str,
    /// The chain that must run before Warren's, if it exists, so that packets that an operator
    /// blocks stay blocked.
    after: Option<&'static str>,
    /// Targets that would shadow Warren's chain if they came before the jump to it.
    shadowed_by: &'static [&'static str],
}

/// The tables with Warren's chains. In `filter`, the chain accepts traffic within the pool: Docker
/// would drop it if the port is not published. In `nat`, the chain keeps the source address of this
/// traffic: Docker would replace it with the machine's. In `raw`, it gets ahead of Docker 28, which
/// drops all packets for a container that come from another interface. In `INPUT`, it lets
/// containers past ufw to their DNS server and to virtual addresses, and opens nothing to other
/// machines.
pub(super) const TABLES: &[Table] = &[
    Table {
        name: "filter",
        base: "FORWARD",
        hook: "FORWARD",
        after: Some("DOCKER-USER"),
        shadowed_by: &["DROP", "REJECT", "DOCKER-FORWARD"],
    },
    Table {
        name: "nat",
        base: "POSTROUTING",
        hook: "POST",
        after: None,
        shadowed_by: &["MASQUERADE", "SNAT"],
    },
    Table { name: RAW, base: "PREROUTING", hook: "RAW", after: None, shadowed_by: &["DROP"] },
    Table {
        name: "filter",
        base: "INPUT",
        hook: "INPUT",
        after: None,
        shadowed_by: &["DROP", "REJECT"],
    },
];

/// The one table that a kernel may lack.
pub(super) const RAW: &str = "raw";

impl Table {
    fn chain(&self, owner: &Owner) -> String {
        owner.chain(self.hook)
    }

    /// The rules of Warren's chain, as `iptables` lists them.
    fn rules(&self, owner: &Owner, blocked: Option<&str>) -> Vec<String> {
        let chain = self.chain(owner);
        let pool = owner.pool.trunc();
        if self.base == "INPUT" {
            return vec![
                format!("-A {chain} -s {pool} -d {pool} -p udp -m udp --dport 53 -j ACCEPT"),
                format!("-A {chain} -s {pool} -d {pool} -p tcp -m tcp --dport 53 -j ACCEPT"),
                format!("-A {chain} -s {pool} -d {VIRTUAL_POOL} -j ACCEPT"),
            ];
        }

        let mut rules = Vec::new();
        if let Some(interface) = blocked
            && self.base == "FORWARD"
        {
            rules.push(format!("{}{interface}{DROPPED}", self.block_prefix(owner)));
        }
        rules.push(format!("-A {chain} -s {pool} -d {pool} -j ACCEPT"));
        rules
    }

    /// The prefix of the rule that blocks an interface.
    fn block_prefix(&self, owner: &Owner) -> String {
        format!("-A {} -s {} -i ", self.chain(owner), owner.pool.trunc())
    }
}

/// The suffix of a rule that drops packets.
const DROPPED: &str = " -j DROP";

/// Finds the interface that Warren's rules block, in the output of `iptables -S`.
pub(super) fn blocked<'a>(listed: &'a str, table: &Table, owner: &Owner) -> Option<&'a str> {
    let block_prefix = table.block_prefix(owner);
    listed.lines().find_map(|line| line.strip_prefix(&block_prefix)?.strip_suffix(DROPPED))
}

/// The state of Warren's rules in a table, from the output of `iptables -S`. They should block the
/// interface `blocked`.
pub(super) fn state(listed: &str, table: &Table, owner: &Owner, blocked: Option<&str>) -> Rules {
    let chain = table.chain(owner);
    let jump = format!("-A {} -j {chain}", table.base);
    let has_chain = listed.lines().any(|line| line == format!("-N {chain}"));
    let jumps = listed.lines().filter(|line| *line == jump).count();
    if !has_chain && jumps == 0 {
        return Rules::Absent;
    }

    let prefix = format!("-A {chain} ");
    let rules: Vec<&str> = listed.lines().filter(|line| line.starts_with(&prefix)).collect();
    let mut before = base_rules(listed, table).take_while(|line| *line != jump);
    let is_shadowed = before.any(|line| {
        let verdict = line.split_once(" -j ").and_then(|(_, rest)| rest.split(' ').next());
        verdict.is_some_and(|verdict| table.shadowed_by.contains(&verdict))
    });

    if rules == table.rules(owner, blocked) && jumps == 1 && !is_shadowed {
        Rules::Right
    } else {
        Rules::Wrong
    }
}

fn base_rules<'a>(listed: &'a str, table: &Table) -> impl Iterator<Item = &'a str> {
    let start = format!("-A {} ", table.base);
    listed.lines().filter(move |line| line.starts_with(&start))
}

/// The `iptables-restore --noflush` input that atomically writes Warren's rules to a table.
pub(super) fn write_script(
    listed: &str,
    table: &Table,
    owner: &Owner,
    blocked: Option<&str>,
) -> String {
    let chain = table.chain(owner);
    let mut text = format!("*{}\n:{chain} - [0:0]\n", table.name);
    for rule in table.rules(owner, blocked) {
        let _ = writeln!(text, "{rule}");
    }

    text.push_str(&delete_jumps(listed, table, owner));
    let jump = format!("-A {} -j {chain}", table.base);
    let others: Vec<&str> = base_rules(listed, table).filter(|line| *line != jump).collect();
    let after = table.after.map(|after| format!("-A {} -j {after}", table.base));
    let position = after.and_then(|after| others.iter().position(|line| *line == after));
    // Positions count from 1, and the jump comes after the rule that was found.
    let position = position.map_or(1, |position| position + 2);
    let _ = writeln!(text, "-I {} {position} -j {chain}\nCOMMIT", table.base);
    text
}

/// The `iptables-restore --noflush` input that deletes Warren's rules from a table.
pub(super) fn remove_script(listed: &str, table: &Table, owner: &Owner) -> String {
    let chain = table.chain(owner);
    if !listed.lines().any(|line| line == format!("-N {chain}")) {
        return String::new();
    }
    let jumps = delete_jumps(listed, table, owner);
    format!("*{}\n{jumps}-F {chain}\n-X {chain}\nCOMMIT\n", table.name)
}

fn delete_jumps(listed: &str, table: &Table, owner: &Owner) -> String {
    let jump = format!("{} -j {}", table.base, table.chain(owner));
    let found = listed.lines().filter(|line| line.strip_prefix("-A ") == Some(jump.as_str()));
    format!("-D {jump}\n").repeat(found.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner() -> Owner {
        Owner { tag: "0a1b2c3d".into(), pool: "10.210.0.0/16".parse().unwrap() }
    }

    const DOCKER: &str = "-P FORWARD DROP\n-N DOCKER\n-N DOCKER-USER\n\
        -A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-ISOLATION-STAGE-1\n\
        -A FORWARD -o docker0 -j DOCKER\n-A DOCKER-USER -j RETURN\n";

    #[test]
    fn our_chain_runs_after_docker_user_and_before_docker() {
        let text = write_script(DOCKER, &TABLES[0], &owner(), None);
        assert_eq!(
            text,
            "*filter\n:WARREN-0a1b2c3d-FORWARD - [0:0]\n\
             -A WARREN-0a1b2c3d-FORWARD -s 10.210.0.0/16 -d 10.210.0.0/16 -j ACCEPT\n\
             -I FORWARD 2 -j WARREN-0a1b2c3d-FORWARD\nCOMMIT\n"
        );
        assert_eq!(state(DOCKER, &TABLES[0], &owner(), None), Rules::Absent);
    }

    #[test]
    fn rules_that_shadow_our_chain_are_detected() {
        let ours = "-N WARREN-0a1b2c3d-POST\n\
            -A WARREN-0a1b2c3d-POST -s 10.210.0.0/16 -d 10.210.0.0/16 -j ACCEPT\n";
        let jump = "-A POSTROUTING -j WARREN-0a1b2c3d-POST\n";
        let docker = "-A POSTROUTING -s 10.210.3.0/24 ! -o br-1 -j MASQUERADE\n";
        let other = "-A POSTROUTING -j KUBE-POSTROUTING\n";
        let state = |parts: &[&str]| state(&parts.concat(), &TABLES[1], &owner(), None);
        assert_eq!(state(&[ours, other, jump, docker]), Rules::Right);
        assert_eq!(state(&[ours, docker, jump]), Rules::Wrong);
        assert_eq!(state(&[ours, jump, docker, jump]), Rules::Wrong, "twice");
        assert_eq!(state(&[ours, docker]), Rules::Wrong, "never jumped to");
        assert_eq!(state(&["-N WARREN-0a1b2c3d-POST\n", jump]), Rules::Wrong, "emptied");
        assert_eq!(state(&[docker]), Rules::Absent);
        let again = write_script(&[ours, docker, jump].concat(), &TABLES[1], &owner(), None);
        assert!(
            again.contains("-D POSTROUTING -j WARREN-0a1b2c3d-POST\n-I POSTROUTING 1 "),
            "{again}"
        );
        let gone = remove_script(&[ours, docker, jump].concat(), &TABLES[1], &owner());
        assert!(
            gone.ends_with("-F WARREN-0a1b2c3d-POST\n-X WARREN-0a1b2c3d-POST\nCOMMIT\n"),
            "{gone}"
        );
        assert_eq!(remove_script(docker, &TABLES[1], &owner()), "");
    }

    #[test]
    fn interface_is_blocked_before_the_pool_is_accepted() {
        let text = write_script(DOCKER, &TABLES[0], &owner(), Some("eth0"));
        let bar = "-A WARREN-0a1b2c3d-FORWARD -s 10.210.0.0/16 -i eth0 -j DROP\n";
        let pass = "-A WARREN-0a1b2c3d-FORWARD -s 10.210.0.0/16 -d 10.210.0.0/16 -j ACCEPT\n";
        assert!(text.contains(&[bar, pass].concat()), "{text}");
        let made = "-N WARREN-0a1b2c3d-FORWARD\n-A FORWARD -j WARREN-0a1b2c3d-FORWARD\n";
        let listed = [made, bar, pass].concat();
        assert_eq!(blocked(&listed, &TABLES[0], &owner()), Some("eth0"));
        let state = |listed: &str, blocked| state(listed, &TABLES[0], &owner(), blocked);
        assert_eq!(state(&listed, Some("eth0")), Rules::Right);
        assert_eq!(state(&listed, None), Rules::Wrong);
        assert_eq!(state(&[made, pass, bar].concat(), Some("eth0")), Rules::Wrong, "too late");
        // Filtering doesn't belong in the `nat` table.
        assert!(!write_script("", &TABLES[1], &owner(), Some("eth0")).contains("eth0"));
    }
}
