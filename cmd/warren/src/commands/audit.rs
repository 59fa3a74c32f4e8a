//! `warren audit`

use crate::client::{Client, ClientArgs, StaleArgs, request};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use serde::Serialize;
use std::collections::BTreeMap;
use warren_core::audit::{self, AuditEntry};
use warren_wire::convert::audit::{hash, parse};
use warren_wire::v1;

/// Show who changed what
///
/// The audit log records every call that changes something, even if it was refused for its content,
/// and every step of a rollout. The cluster keeps 10,000 entries. When it needs space, it deletes
/// the oldest entry of the user with the most entries, so nobody can push out the entries of
/// others. Each user's entries form a hash chain, which `--verify` checks to find entries that were
/// changed, added or removed.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren audit --people", "warren audit web --by ann"))]
pub struct Audit {
    /// Show only changes to this object, as in web
    target: Option<String>,
    /// Show only changes by this user
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Show only changes by people and programs, not by Warren itself
    #[arg(long, conflicts_with = "by")]
    people: bool,
    /// Start at the entry with this number
    #[arg(long, value_name = "NUMBER")]
    from: Option<u64>,
    /// Number of entries to show, counted from the newest
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 50)]
    last: usize,
    /// Check the hashes of all entries, and show the last one of each user
    #[arg(long, conflicts_with_all = ["target", "by", "people", "last"])]
    verify: bool,
    /// Fail if the log no longer has this hash, which `--verify` printed earlier
    #[arg(long, value_name = "HASH", requires = "verify")]
    noted: Option<String>,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of `--verify` for the entries of one user.
#[derive(Serialize)]
struct Verified {
    by: String,
    /// The number of entries.
    entries: u64,
    /// The number of the oldest entry. `last` is that of the newest.
    first: u64,
    last: u64,
    /// The hash of the newest entry.
    hash: String,
}

impl Run for Audit {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let log = read(&client, self.from.unwrap_or_default()).await?;
        if self.verify {
            return self.verify_chains(log);
        }

        let mut entries: Vec<_> = log.into_iter().filter(|entry| self.is_selected(entry)).collect();
        let entries = entries.split_off(entries.len().saturating_sub(self.last));
        output::print(self.output.output, &entries, |entries| {
            let header = ["NUMBER", "AT", "BY", "ACTION", "TARGET", "DETAIL"];
            output::table(&header, entries.iter().map(row))
        })
    }
}

impl Audit {
    fn is_selected(&self, entry: &v1::AuditEntry) -> bool {
        self.target.as_ref().is_none_or(|target| *target == entry.target)
            && self.by.as_ref().is_none_or(|by| *by == entry.by)
            && !(self.people && entry.by == "warren")
    }

    fn verify_chains(&self, log: Vec<v1::AuditEntry>) -> Result {
        let invalid = |error: warren_core::spec::FieldError| Error::new(Exit::Failed, error);
        let entries = log.into_iter().map(parse).collect::<Result<Vec<AuditEntry>, _>>();
        let entries = entries.map_err(invalid)?;

        if let Some(number) = audit::first_broken_entry(&entries) {
            let why = format!(
                "entry {number} was changed, or an entry of the same user before it was added or removed"
            );
            return Err(Error::new(Exit::Failed, why).hint(
                "somebody has tampered with the log of this manager: compare it with another manager, or with a backup",
            ));
        }

        if let Some(noted) = &self.noted {
            let noted_hash = hash("--noted", noted).map_err(Error::usage)?;
            if !entries.iter().any(|entry| entry.hash == noted_hash || entry.before == noted_hash) {
                return Err(Error::new(Exit::Failed, "--noted: no entry has this hash").hint(
                    "Warren deleted the entry to free space, or somebody has tampered with the log",
                ));
            }
        }

        output::print(self.output.output, &by_author(&entries), |authors| {
            let rows = authors.iter().map(|chain| {
                let span = format!("{} to {}", chain.first, chain.last);
                vec![chain.by.clone(), chain.entries.to_string(), span, chain.hash.clone()]
            });
            output::table(&["BY", "ENTRIES", "NUMBERS", "LAST HASH"], rows)
        })
    }
}

fn row(entry: &v1::AuditEntry) -> Vec<String> {
    let detail = match entry.refused.as_str() {
        "" => entry.detail.clone(),
        why => format!("REFUSED: {why}"),
    };
    let author = match entry.from.as_str() {
        "" => entry.by.clone(),
        from => format!("{} ({from})", entry.by),
    };

    let at = output::moment(entry.at_unix_ms);
    vec![entry.number.to_string(), at, author, entry.action.clone(), entry.target.clone(), detail]
}

fn by_author(entries: &[AuditEntry]) -> Vec<Verified> {
    let mut authors = BTreeMap::new();
    for entry in entries {
        let chain = authors.entry(entry.author()).or_insert_with(|| Verified {
            by: entry.author().to_owned(),
            entries: 0,
            first: entry.number,
            last: 0,
            hash: String::new(),
        });
        chain.entries += 1;
        chain.last = entry.number;
        chain.hash = warren_wire::pki::hex(&entry.hash);
    }
    authors.into_values().collect()
}

/// All entries from a number on.
async fn read(client: &Client, from: u64) -> Result<Vec<v1::AuditEntry>> {
    let first = page(client, from).await?;
    let mut entries = first.entries;
    // Entries that are added meanwhile are not read, so that the loop ends.
    while let Some(last) = entries.last().map(|entry| entry.number)
        && last < first.count
    {
        let next = page(client, last + 1).await?.entries;
        if next.is_empty() {
            break;
        }
        entries.extend(next);
    }
    Ok(entries)
}

async fn page(client: &Client, from: u64) -> Result<v1::ListAuditResponse> {
    let request = request(v1::ListAuditRequest { from, limit: 0 });
    Ok(client.clusters().list_audit(request).await?.into_inner())
}
