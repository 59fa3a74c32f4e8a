//! Example and property tests of membership changes.

use super::*;
use proptest::prelude::*;

fn n(id: u64) -> NodeId {
    NodeId(id)
}

fn set(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn named(ids: &[u64]) -> BTreeMap<NodeId, String> {
    ids.iter().map(|id| (n(*id), format!("at-{id}"))).collect()
}

fn managers(up: &[u64], down: &[u64]) -> Vec<VoterCandidate> {
    let of = |ids: &[u64], up| {
        let all = ids.iter().map(move |id| VoterCandidate {
            node: n(*id),
            address: format!("at-{id}"),
            up,
            role: Role::Manager,
        });
        all.collect::<Vec<_>>()
    };
    [of(up, true), of(down, false)].concat()
}

fn seen(voters: &[u64], learners: &[u64], caught_up: &[u64]) -> RaftMembers {
    RaftMembers {
        voters: named(voters),
        learners: named(learners),
        changing: None,
        leader: n(voters[0]),
        caught_up: set(caught_up),
    }
}

#[test]
fn second_manager_is_a_learner_and_a_third_makes_three_voters() {
    let two = managers(&[1, 2], &[]);
    let add = MembershipChange::AddLearner { node: n(2), address: "at-2".to_owned() };
    assert_eq!(next(&two, &seen(&[1], &[], &[])), Some(add));
    assert_eq!(next(&two, &seen(&[1], &[2], &[2])), None, "two voters are worse than one");
    let three = managers(&[1, 2, 3], &[]);
    assert_eq!(next(&three, &seen(&[1], &[2, 3], &[2])), None, "n3 has not caught up");
    let all = MembershipChange::SetVoters(set(&[1, 2, 3]));
    assert_eq!(next(&three, &seen(&[1], &[2, 3], &[2, 3])), Some(all));
    assert_eq!(next(&three, &seen(&[1, 2, 3], &[], &[])), None);
}

#[test]
fn a_voter_that_is_down_stays_until_a_spare_can_take_its_place() {
    let without = managers(&[1, 2], &[3]);
    assert_eq!(next(&without, &seen(&[1, 2, 3], &[], &[])), None);
    let with = managers(&[1, 2, 4], &[3]);
    assert_eq!(next(&with, &seen(&[1, 2, 3], &[4], &[])), None, "it has not caught up");
    let replaced = MembershipChange::SetVoters(set(&[1, 2, 4]));
    assert_eq!(next(&with, &seen(&[1, 2, 3], &[4], &[4])), Some(replaced));
    let back = managers(&[1, 2, 3, 4], &[]);
    assert_eq!(next(&back, &seen(&[1, 2, 4], &[3], &[3])), None, "the spare is now the other one");
}

#[test]
fn no_change_is_proposed_without_quorum() {
    let alone = managers(&[1, 4], &[2, 3]);
    assert_eq!(next(&alone, &seen(&[1, 2, 3], &[4], &[4])), None);
    let mut half_way = seen(&[1, 2, 3], &[], &[]);
    half_way.changing = Some(set(&[1, 2, 3]));
    let end = MembershipChange::SetVoters(set(&[1, 2, 3]));
    assert_eq!(next(&managers(&[1, 2, 3], &[]), &half_way), Some(end), "ended first");
}

#[test]
fn voters_are_capped_at_seven() {
    let nine = managers(&[1, 2, 3, 4, 5, 6, 7, 8, 9], &[]);
    let some = seen(&[1], &[2, 3, 4, 5, 6, 7, 8, 9], &[2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(next(&nine, &some), Some(MembershipChange::SetVoters(set(&[1, 2, 3, 4, 5, 6, 7]))));
    assert_eq!(next(&nine, &seen(&[1, 2, 3, 4, 5, 6, 7], &[8, 9], &[8, 9])), None);
}

#[test]
fn departing_leader_transfers_leadership_first() {
    let mut candidates = managers(&[1, 2, 3, 4], &[]);
    candidates[0].role = Role::Worker;
    let mut raft = seen(&[1, 2, 3], &[4], &[4]);
    let handed = MembershipChange::TransferLeadership { to: set(&[2, 3]) };
    assert_eq!(next(&candidates, &raft), Some(handed));
    raft.leader = n(2);
    assert_eq!(next(&candidates, &raft), Some(MembershipChange::SetVoters(set(&[2, 3, 4]))));
    // The only voter first promotes another node that can take over.
    let mut two = managers(&[1, 2], &[]);
    two[0].role = Role::Worker;
    let both = MembershipChange::SetVoters(set(&[1, 2]));
    assert_eq!(next(&two, &seen(&[1], &[2], &[2])), Some(both));
    let handed = MembershipChange::TransferLeadership { to: set(&[2]) };
    assert_eq!(next(&two, &seen(&[1, 2], &[], &[])), Some(handed));
    assert_eq!(next(&two, &seen(&[1], &[2], &[])), None, "nobody can yet");
}

#[test]
fn moved_members_are_updated_and_departed_ones_removed() {
    let mut candidates = managers(&[1, 2, 3], &[]);
    candidates[1].address = "elsewhere".to_owned();
    let moved = MembershipChange::Move { node: n(2), address: "elsewhere".to_owned() };
    assert_eq!(next(&candidates, &seen(&[1, 2, 3], &[], &[])), Some(moved));
    let learner_left = managers(&[1], &[]);
    let forgotten = MembershipChange::Remove { node: n(2) };
    assert_eq!(next(&learner_left, &seen(&[1], &[2], &[2])), Some(forgotten));
}

// Checks which managers may leave, and the messages that users see.
#[test]
fn leave_that_would_break_quorum_is_refused_with_node_names() {
    let names = |ids: &[u64]| ids.iter().map(|id| (n(*id), format!("m{id}"))).collect();
    let up = |up: &[u64], down: &[u64]| -> BTreeMap<NodeId, bool> {
        let all = up.iter().map(|id| (n(*id), true));
        all.chain(down.iter().map(|id| (n(*id), false))).collect()
    };
    let three: BTreeMap<NodeId, String> = names(&[1, 2, 3]);
    assert_eq!(quorum_after(&three, &up(&[1, 2, 3], &[]), n(9)), QuorumImpact::NoVoter);
    assert_eq!(quorum_after(&three, &up(&[1, 2, 3], &[]), n(3)), QuorumImpact::Safe);
    assert_eq!(quorum_after(&three, &up(&[1, 2], &[3]), n(3)), QuorumImpact::Safe);
    let removed = up(&[1, 2], &[]);
    assert_eq!(quorum_after(&three, &removed, n(2)), QuorumImpact::Safe, "n3 is not waited for");
    assert!(!quorum_after(&three, &up(&[2], &[]), n(2)).is_safe(), "no other manager is left");
    let breaks = quorum_after(&three, &up(&[1, 2], &[3]), n(2));
    assert!(!breaks.is_safe());
    assert_eq!(
        breaks.to_string(),
        "without m2 (n2) only 1 of 2 managers would be up (m1 (n1)), which is not a majority; \
         bring m3 (n3) back or remove it first"
    );
    let lost = quorum_after(&three, &up(&[1], &[2, 3]), n(3));
    assert!(!lost.is_safe());
    assert_eq!(
        lost.to_string(),
        "2 of 3 managers are down (m2 (n2), m3 (n3)), so nothing can be changed; bring them back, \
         or recover the cluster from one that is up"
    );
    let last = quorum_after(&names(&[1]), &up(&[1], &[]), n(1));
    assert!(!last.is_safe() && last.to_string().starts_with("m1 (n1) is the only manager"));
    let nameless = BTreeMap::from([(n(1), String::new())]);
    assert!(quorum_after(&nameless, &up(&[1], &[]), n(1)).to_string().starts_with("n1 is"));
}

#[test]
fn down_managers_count_against_fault_tolerance() {
    let three = seen(&[1, 2, 3], &[], &[]);
    let ahead = |up: &[u64], down: &[u64]| Quorum::projected(&managers(up, down), &three);
    assert_eq!(ahead(&[1, 2, 3], &[]).may_fail(), 1);
    assert_eq!(ahead(&[1, 2, 3], &[]).warning(), None);
    assert_eq!(ahead(&[1, 2], &[3]).may_fail(), 0);
    let one_down = ahead(&[1, 2], &[3]).warning().unwrap();
    assert!(one_down.starts_with("2 of 3 voting managers are up, and all 2 are needed"));
    assert_eq!(ahead(&[1, 2], &[]).warning(), Some(one_down), "the third was removed");
    assert_eq!(Quorum { voters: 5, up: 4 }.may_fail(), 1);
    assert_eq!(Quorum { voters: 5, up: 2 }.may_fail(), 0);
    let mut demoted = managers(&[1, 2, 3], &[]);
    demoted[2].role = Role::Worker;
    let alone = Quorum::projected(&demoted, &three);
    assert_eq!(alone, Quorum { voters: 1, up: 1 });
    assert!(alone.warning().unwrap().starts_with("only 1 manager has a vote now"));
}

#[test]
fn a_lost_manager_is_replaced_in_either_order_with_each_change_on_two_disks() {
    type Step = fn(&mut World);
    let join: Step = |world| world.candidates.extend(managers(&[4], &[]));
    let demote: Step = |world| world.candidates[2].role = Role::Worker;
    let remove: Step = |world| world.candidates.retain(|known| known.node != n(3));
    for order in [[join, demote, remove], [demote, remove, join]] {
        let raft = seen(&[1, 2, 3], &[], &[]);
        let mut world = World { candidates: managers(&[1, 2], &[3]), raft };
        for step in order {
            step(&mut world);
            while let Some(change) = next(&world.candidates, &world.raft) {
                world.apply(change);
                world.catch_up();
                assert_eq!(world.raft.voters.len(), 3, "a majority has two disks");
            }
            let lost = world.raft.voters.get(&n(3)).filter(|_| !world.manages(n(3)));
            assert!(lost.is_none_or(String::is_empty), "nobody sends it the log any more");
        }
        assert!(world.raft.voters.keys().eq(&set(&[1, 2, 4])), "{:?}", world.raft);
    }
}

/// A cluster in which changes take effect and learners catch up.
#[derive(Clone, Debug)]
struct World {
    candidates: Vec<VoterCandidate>,
    raft: RaftMembers,
}

impl World {
    /// A member that's no longer a node keeps running until Raft removes it.
    fn up(&self, node: NodeId) -> bool {
        node == self.raft.leader || !self.candidates.iter().any(|c| c.node == node && !c.up)
    }

    fn manages(&self, node: NodeId) -> bool {
        self.candidates.iter().any(|c| c.node == node && c.role == Role::Manager)
    }

    fn has_majority(&self) -> bool {
        let up = self.raft.voters.keys().filter(|node| self.up(**node)).count();
        up * 2 > self.raft.voters.len()
    }

    fn apply(&mut self, change: MembershipChange) {
        let raft = &mut self.raft;
        match change {
            MembershipChange::AddLearner { node, address } => {
                let known = raft.voters.contains_key(&node) || raft.learners.contains_key(&node);
                assert!(!known, "{node} is a member already");
                raft.learners.insert(node, address);
            }
            MembershipChange::Remove { node } => assert!(raft.learners.remove(&node).is_some()),
            MembershipChange::Move { node, address } => {
                let all = raft.voters.get_mut(&node).or_else(|| raft.learners.get_mut(&node));
                *all.expect("a member") = address;
            }
            MembershipChange::SetVoters(voters) => {
                assert!(voters.contains(&raft.leader), "the leader does not remove itself");
                let mut members = std::mem::take(&mut raft.learners);
                let before = std::mem::take(&mut raft.voters);
                for node in &voters {
                    let address = members.remove(node).or_else(|| before.get(node).cloned());
                    raft.voters.insert(*node, address.expect("a member"));
                }
                raft.learners = members;
                raft.changing = None;
            }
            MembershipChange::TransferLeadership { to } => {
                assert!(
                    to.iter().all(|node| raft.voters.contains_key(node) && *node != raft.leader)
                );
                raft.leader = *to.last().expect("an heir");
            }
        }
    }

    /// Returns whether any learner newly caught up.
    fn catch_up(&mut self) -> bool {
        let learners = self.raft.learners.keys().copied();
        let caught_up: BTreeSet<NodeId> = learners.filter(|node| self.up(*node)).collect();
        let more = !caught_up.is_subset(&self.raft.caught_up);
        self.raft.caught_up = caught_up;
        more
    }
}

prop_compose! {
    fn world()(
        nodes in proptest::collection::vec((any::<bool>(), 0_u8..10, 0_u8..10, 0_u8..4), 1..12),
        first in 1_u64..12,
    ) -> World {
        let mut candidates = Vec::new();
        let (mut voters, mut learners, mut caught_up) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        for (id, (up, role, member, more)) in (1..).zip(nodes) {
            let node = NodeId(id);
            let role = if role < 8 { Role::Manager } else { Role::Worker };
            let address = format!("at-{id}");
            let known = if more == 0 { "elsewhere".to_owned() } else { address.clone() };
            match member {
                0..=4 if voters.len() < VOTERS_MAX => { voters.insert(node, known); }
                5..=7 => {
                    learners.insert(node, known);
                    if more > 1 { caught_up.insert(node); }
                }
                _ => {}
            }
            // Some members are no longer nodes.
            if member != 4 || more != 1 {
                candidates.push(VoterCandidate { node, address, up, role });
            }
        }
        if voters.is_empty() {
            learners.remove(&NodeId(first));
            voters.insert(NodeId(first), "first".to_owned());
        }
        let up = |node: &NodeId| candidates.iter().any(|c| c.node == *node && c.up);
        let leader = voters.keys().copied().find(up).or_else(|| voters.keys().next().copied()).unwrap();
        // The leader is always up.
        candidates.iter_mut().filter(|c| c.node == leader).for_each(|c| c.up = true);
        World { candidates, raft: RaftMembers { voters, learners, changing: None, leader, caught_up } }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn changes_converge_and_never_lose_quorum(mut world in world()) {
        let begun_with = world.has_majority();
        let begun = world.clone();
        let mut steps = 0;
        loop {
            let Some(change) = next(&world.candidates, &world.raft) else {
                if world.catch_up() { continue; } break;
            };
            prop_assert!(begun_with, "nothing can be committed without quorum: {change:?}");
            steps += 1;
            prop_assert!(steps < 40, "does not converge: {begun:?}");
            let before = world.raft.voters.len();
            let leaves = !world.manages(world.raft.leader);
            world.apply(change);
            prop_assert!(world.has_majority(), "quorum is lost: {begun:?} to {world:?}");
            let now = world.raft.voters.len();
            prop_assert!(now % 2 == 1 || now == before || leaves, "an even number: {world:?}");
            prop_assert!(now <= VOTERS_MAX + 1);
        }
        if !begun_with {
            return Ok(());
        }
        let managers = || world.candidates.iter().filter(|c| c.role == Role::Manager);
        let up: Vec<_> = managers().filter(|c| world.up(c.node)).collect();
        if up.is_empty() {
            return Ok(());
        }
        let voters = &world.raft.voters;
        prop_assert!(voters.len() % 2 == 1, "{world:?}");
        prop_assert!(voters.len() >= odd(up.len()).min(VOTERS_MAX), "{world:?}");
        let is_up = |node| world.candidates.iter().any(|c| c.node == node && c.up);
        let replaced = voters.keys().all(|node| world.manages(*node) || !is_up(*node));
        prop_assert!(replaced, "{world:?}");
        for manager in up {
            let member = voters.get(&manager.node).or_else(|| world.raft.learners.get(&manager.node));
            prop_assert_eq!(member, Some(&manager.address));
        }
        prop_assert!(world.raft.learners.keys().all(|node| world.manages(*node)));
    }

    #[test]
    fn a_voter_that_goes_down_and_comes_back_changes_nothing_without_a_spare(count in 1_u64..4, down in 1_usize..8) {
        let all: Vec<u64> = (1..=count * 2 + 1).collect();
        let raft = seen(&all, &[], &[]);
        let mut candidates = managers(&all, &[]);
        if let Some(candidate) = candidates.get_mut(down) {
            candidate.up = false;
        }
        prop_assert_eq!(next(&candidates, &raft), None);
    }

    #[test]
    fn permitted_leave_preserves_quorum(voters in 1_u64..8, up_bits in any::<u8>(), leaving in 1_u64..9) {
        let all: Vec<u64> = (1..=voters).collect();
        let up: BTreeMap<NodeId, bool> = all.iter().map(|id| (NodeId(*id), up_bits >> *id & 1 == 1)).collect();
        let impact = quorum_after(&named(&all), &up, NodeId(leaving));
        let left = all.iter().filter(|id| **id != leaving);
        let left_up = left.clone().filter(|id| up[&NodeId(**id)]).count();
        if impact.is_safe() && leaving <= voters {
            prop_assert!(left_up * 2 > left.count());
        }
        prop_assert!(!impact.to_string().is_empty());
    }
}
