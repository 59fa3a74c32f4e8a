//! Random histories of managers that lose their logs and are replaced: no acknowledged write is
//! lost.
//!
//! Raft is abstracted here: an election or a write is decided instantly, among the managers that
//! can reach each other at that moment. The production code decides who may start, who may vote and
//! who should be a voter.

use std::collections::{BTreeMap, BTreeSet};
use warren_core::cluster::data_loss::{self, Found, Known};
use warren_core::cluster::membership::{
    self, MembershipChange, RaftMembers, VoterCandidate, quorum_after,
};
use warren_core::id::NodeId;
use warren_core::objects::node::Role;
use warren_core::split_mix::SplitMix;

const HISTORIES: u64 = 2_000;
const STEPS: u64 = 150;
/// The total number of managers in a history. Whenever one is lost, another may join.
const MANAGERS_MAX: u64 = 9;
/// The manager that [`replace`] replaces.
const LOST: NodeId = NodeId(3);

type Vote = (u64, NodeId);

#[derive(Clone, Debug)]
enum Entry {
    /// A leader begins its term.
    Begin,
    Write(u64),
    Members(Members),
}

/// The Raft membership. During a change (joint consensus) there are two sets of voters, and each
/// needs a majority.
#[derive(Clone, Debug)]
struct Members {
    voters: Vec<BTreeSet<NodeId>>,
    learners: BTreeSet<NodeId>,
}

/// A manager's `raft` directory.
#[derive(Clone, Default, Debug)]
struct Disk {
    log: Vec<(u64, Entry)>,
    vote: Option<Vote>,
    /// The last purged index. Entries up to it are only in the snapshot.
    purged: Option<u64>,
    /// The last entry in the snapshot.
    snapshot: Option<u64>,
}

#[derive(Debug)]
struct Manager {
    role: Role,
    up: bool,
    disk: Option<Disk>,
    /// What it records outside that directory.
    known: Known<Vote>,
    /// A copy of the directory that someone has made.
    copy: Option<Disk>,
}

struct World {
    managers: BTreeMap<NodeId, Manager>,
    /// How many have joined. IDs are never reused.
    joined: u64,
    leader: Option<Vote>,
    term: u64,
    writes: u64,
    acknowledged: Vec<u64>,
    /// Whether managers follow the rules of [`restart`].
    careful: bool,
    rng: SplitMix,
}

impl Disk {
    fn last(&self) -> Option<u64> {
        (!self.log.is_empty()).then_some(self.log.len() as u64)
    }

    /// A candidate with a less up-to-date log isn't elected.
    fn age(&self) -> (u64, usize) {
        (self.log.last().map_or(0, |(term, _)| *term), self.log.len())
    }

    fn members(&self) -> Option<&Members> {
        self.log.iter().rev().find_map(|(_, entry)| match entry {
            Entry::Members(members) => Some(members),
            Entry::Begin | Entry::Write(_) => None,
        })
    }

    /// Compacts the whole log into a snapshot.
    fn compact(&mut self) {
        (self.purged, self.snapshot) = (self.last(), self.last());
    }

    fn lose_snapshot(&mut self) {
        let purged = self.snapshot.take().and_then(|last| usize::try_from(last).ok());
        self.log.iter_mut().take(purged.unwrap_or(0)).for_each(|(_, entry)| *entry = Entry::Begin);
    }

    fn has(&self, write: u64) -> bool {
        self.log.iter().any(|(_, entry)| matches!(entry, Entry::Write(found) if *found == write))
    }
}

impl Members {
    fn all(&self) -> BTreeSet<NodeId> {
        self.voters.iter().flatten().chain(&self.learners).copied().collect()
    }

    fn is_majority(&self, of: &BTreeSet<NodeId>) -> bool {
        self.voters.iter().all(|voters| voters.intersection(of).count() * 2 > voters.len())
    }
}

impl Manager {
    fn new() -> Self {
        let known = Known { had_log: false, last: None, vote: None };
        Self { role: Role::Manager, up: false, disk: None, known, copy: None }
    }

    fn start(&mut self, careful: bool) {
        let found = self.disk.as_ref().map(|disk| Found {
            purged: disk.purged,
            snapshot: disk.snapshot,
            last: disk.last(),
            vote: disk.vote,
        });
        if careful && data_loss::check(&self.known, found.as_ref()).is_err() {
            return;
        }
        self.up = true;
        if self.role == Role::Manager {
            self.disk.get_or_insert_default();
        }
        self.note();
    }

    /// Records the directory's state outside it.
    fn note(&mut self) {
        let disk = self.disk.as_ref();
        let (last, vote) = (disk.and_then(Disk::last), disk.and_then(|disk| disk.vote));
        self.known = Known { had_log: disk.is_some(), last, vote };
    }
}

impl World {
    fn new(seed: u64, careful: bool) -> Self {
        let managers = (1..=3).map(|id| (NodeId(id), Manager::new())).collect();
        let (rng, acknowledged) = (SplitMix::new(seed ^ 0x1055), Vec::new());
        let (joined, leader, term, writes) = (3, None, 1, 0);
        let mut world = Self { managers, joined, leader, term, writes, acknowledged, careful, rng };
        let voters = vec![world.managers.keys().copied().collect()];
        let first = Entry::Members(Members { voters, learners: BTreeSet::new() });
        for manager in world.managers.values_mut() {
            manager.start(careful);
            manager.disk = Some(Disk {
                log: vec![(1, first.clone())],
                vote: Some((1, NodeId(1))),
                ..Disk::default()
            });
            manager.note();
        }
        world
    }

    /// Managers that reach each other at this moment and have a disk.
    fn reached(&mut self, from: NodeId) -> BTreeSet<NodeId> {
        let up = self.managers.iter().filter(|(_, manager)| manager.up && manager.disk.is_some());
        let up: Vec<NodeId> = up.map(|(node, _)| *node).collect();
        up.into_iter().filter(|node| *node == from || !self.rng.one_in(4)).collect()
    }

    fn disk(&self, node: NodeId) -> Option<&Disk> {
        self.managers.get(&node).filter(|manager| manager.up)?.disk.as_ref()
    }

    /// The manager stands for election. Returns an acknowledged write that the new leader lacks.
    fn elect(&mut self, candidate: NodeId) -> Result<(), u64> {
        let Some(mine) = self.disk(candidate).cloned() else { return Ok(()) };
        let Some(members) = mine.members().cloned() else { return Ok(()) };
        if !members.voters.iter().flatten().any(|voter| *voter == candidate) {
            return Ok(());
        }
        self.term += 1;
        let vote = (self.term, candidate);
        let (careful, mut granted) = (self.careful, BTreeSet::new());
        for node in self.reached(candidate) {
            let Some(manager) = self.managers.get_mut(&node) else { continue };
            let Some(disk) = manager.disk.as_mut() else { continue };
            if disk.age() <= mine.age() && (!careful || data_loss::may_vote(disk.last())) {
                disk.vote = Some(vote);
                granted.insert(node);
                manager.note();
            }
        }
        if !members.is_majority(&granted) {
            return Ok(());
        }
        if let Some(lost) = self.acknowledged.iter().find(|write| !mine.has(**write)) {
            return Err(*lost);
        }
        self.leader = Some(vote);
        self.append(Entry::Begin);
        Ok(())
    }

    /// The leader appends an entry. Returns whether it was committed; if not, there's no leader any
    /// more.
    fn append(&mut self, entry: Entry) -> bool {
        let Some((term, leader)) = self.leader else { return false };
        let Some(mut disk) = self.disk(leader).cloned() else { return false };
        disk.log.push((term, entry));
        let Some(members) = disk.members().cloned() else { return false };
        let reached = self.reached(leader);
        let have: BTreeSet<_> = members.all().intersection(&reached).copied().collect();
        for node in have.iter().chain([&leader]) {
            if let Some(manager) = self.managers.get_mut(node) {
                manager.disk = Some(Disk { vote: Some((term, leader)), ..disk.clone() });
                manager.note();
            }
        }
        let agreed = members.is_majority(&have);
        if !agreed {
            self.leader = None;
        }
        agreed
    }

    fn write(&mut self) {
        self.writes += 1;
        if self.append(Entry::Write(self.writes)) {
            self.acknowledged.push(self.writes);
        }
    }

    /// The leader makes the next membership change.
    fn change_members(&mut self) -> Result<(), u64> {
        let Some((_, leader)) = self.leader else { return Ok(()) };
        let Some(disk) = self.disk(leader) else { return Ok(()) };
        let Some(now) = disk.members().cloned() else { return Ok(()) };
        let level = |node: &&NodeId| self.disk(**node).is_some_and(|d| d.age() == disk.age());
        let at = |nodes: &mut dyn Iterator<Item = &NodeId>| {
            nodes.map(|node| (*node, String::new())).collect()
        };
        let seen = RaftMembers {
            voters: at(&mut now.voters.iter().flatten()),
            learners: at(&mut now.learners.iter()),
            changing: (now.voters.len() > 1).then(|| now.voters[1].clone()),
            leader,
            caught_up: now.learners.iter().filter(level).copied().collect(),
        };
        let Some(change) = membership::next(&self.candidates(), &seen) else { return Ok(()) };
        let mut next = now.clone();
        match change {
            MembershipChange::AddLearner { node, .. } => drop(next.learners.insert(node)),
            MembershipChange::Remove { node } => drop(next.learners.remove(&node)),
            MembershipChange::SetVoters(voters) => {
                if now.voters.len() == 1 {
                    next.voters.push(voters.clone());
                    if !self.append(Entry::Members(next.clone())) {
                        return Ok(());
                    }
                }
                next.learners.retain(|node| !voters.contains(node));
                next.voters = vec![voters];
            }
            MembershipChange::TransferLeadership { to } => {
                return to.first().map_or(Ok(()), |heir| self.elect(*heir));
            }
            MembershipChange::Move { .. } => unreachable!("nobody moves here"),
        }
        self.append(Entry::Members(next));
        Ok(())
    }

    fn candidates(&self) -> Vec<VoterCandidate> {
        let all = self.managers.iter().map(|(node, manager)| VoterCandidate {
            node: *node,
            address: String::new(),
            up: manager.up,
            role: manager.role,
        });
        all.collect()
    }

    /// The membership, as the leader knows it.
    fn members(&self) -> Option<Members> {
        self.disk(self.leader?.1)?.members().cloned()
    }

    /// An operator's action. The API rejects a demotion that would break quorum.
    fn steer(&mut self, node: NodeId) {
        let Some(members) = self.members() else { return };
        let voters = members.voters.iter().flatten().map(|node| (*node, String::new())).collect();
        let is_manager = |(_, manager): &(&NodeId, &Manager)| manager.role == Role::Manager;
        let managers = self.managers.iter().filter(is_manager);
        let managers = managers.map(|(node, manager)| (*node, manager.up)).collect();
        let may_go = quorum_after(&voters, &managers, node).is_safe();
        let counted = members.all().contains(&node);
        let Some(manager) = self.managers.get_mut(&node) else { return };
        match (manager.role, manager.up, &manager.disk) {
            (Role::Manager, _, _) if may_go => manager.role = Role::Worker,
            (Role::Worker, false, _) => drop(self.managers.remove(&node)),
            // It deletes its log once the others no longer rely on it, and may then be promoted.
            (Role::Worker, true, Some(_)) if !counted => {
                manager.disk = None;
                manager.note();
            }
            (Role::Worker, true, None) => {
                manager.role = Role::Manager;
                manager.start(self.careful);
            }
            (Role::Manager | Role::Worker, _, _) => {}
        }
    }

    /// A manager that's down loses data.
    fn lose(&mut self, node: NodeId) {
        let how = self.rng.between(0, 4);
        let Some(manager) = self.managers.get_mut(&node).filter(|manager| !manager.up) else {
            return;
        };
        match (how, &mut manager.disk) {
            (0, disk) => *disk = None,
            (1, disk) => *disk = manager.copy.clone(),
            (2, Some(disk)) => drop(disk.log.pop()),
            (3, Some(disk)) => disk.lose_snapshot(),
            (_, Some(disk)) => disk.vote = None,
            (_, None) => {}
        }
    }

    fn step(&mut self) -> Result<(), u64> {
        let nodes: Vec<NodeId> = self.managers.keys().copied().collect();
        let nth = self.rng.between(0, nodes.len() as u64 - 1);
        let node = nodes[usize::try_from(nth).unwrap()];
        let careful = self.careful;
        match self.rng.between(0, 99) {
            0..30 => self.write(),
            30..50 => self.change_members()?,
            50..65 => self.elect(node)?,
            65..72 => {
                self.managers.get_mut(&node).unwrap().up = false;
                self.leader = self.leader.filter(|(_, leader)| *leader != node);
            }
            72..87 => self.managers.get_mut(&node).unwrap().start(careful),
            87..91 => self.lose(node),
            91..94 => {
                let manager = self.managers.get_mut(&node).unwrap();
                manager.copy.clone_from(&manager.disk);
                manager.disk.iter_mut().filter(|_| manager.up).for_each(Disk::compact);
            }
            94..97 => self.steer(node),
            _ if self.joined < MANAGERS_MAX => {
                self.joined += 1;
                let mut manager = Manager::new();
                manager.start(careful);
                self.managers.insert(NodeId(self.joined), manager);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Runs the history for a seed. Returns the number of acknowledged writes, or one that a leader
/// lacked.
fn live(seed: u64, careful: bool) -> Result<usize, u64> {
    let mut world = World::new(seed, careful);
    for _ in 0..STEPS {
        world.step()?;
    }
    Ok(world.acknowledged.len())
}

/// Replaces a permanently lost manager, in steps. Returns the lowest number of disks that had an
/// acknowledged write. With one disk, the loss of another manager loses the write.
fn replace(steps: [fn(&mut World); 2]) -> usize {
    let mut world = World::new(1, true);
    world.managers.get_mut(&LOST).unwrap().up = false;
    let mut fewest = usize::MAX;
    for step in steps {
        step(&mut world);
        for _ in 0..100 {
            for node in [1, 2, 4] {
                if world.leader.is_none() {
                    world.elect(NodeId(node)).unwrap();
                }
            }
            world.change_members().unwrap();
            let before = world.acknowledged.len();
            world.write();
            if world.acknowledged.len() > before {
                let disks = world.managers.values().filter_map(|manager| manager.disk.as_ref());
                fewest = fewest.min(disks.filter(|disk| disk.has(world.writes)).count());
            }
        }
    }
    fewest
}

#[test]
fn while_a_lost_manager_is_replaced_every_write_is_on_two_disks() {
    let join = |world: &mut World| {
        let mut manager = Manager::new();
        manager.start(true);
        world.managers.insert(NodeId(4), manager);
    };
    let demote = |world: &mut World| world.managers.get_mut(&LOST).unwrap().role = Role::Worker;
    assert_eq!(replace([join, demote]), 2);
    assert_eq!(replace([demote, join]), 2, "it keeps its vote until the new one has the log");
}

#[test]
fn managers_that_lose_their_logs_and_are_replaced_lose_no_acknowledged_write() {
    let mut acknowledged = 0;
    for seed in 1..=HISTORIES {
        match live(seed, true) {
            Ok(count) => acknowledged += count,
            Err(lost) => panic!("write {lost} is lost in the history of {seed}"),
        }
    }
    assert!(acknowledged as u64 > HISTORIES * 5, "{acknowledged} writes were acknowledged");
    let careless = (1..=HISTORIES).filter(|seed| live(*seed, false).is_err()).count();
    assert!(careless > 0, "without the rules, some histories lose a write");
}
