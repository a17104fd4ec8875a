//! The steps of Raft as Roadstead uses it: with early commit, withheld votes and `Boot` entries.

use super::log::{Ballot, Entry, Log};
use super::setup::{Fault, Setup};
use super::state::{
    ARBITER, Boot, NODES, Node, OldCopy, Role, Set, Step, Successors, Violation, World, only,
};

const NEW_LEADER: Role = Role::Leader {
    matched: [0; NODES + 1],
};

/// Returns the state in which node 0 leads term 1, and the object has no holder.
pub fn initial_world() -> World {
    let mut world = World {
        elected: Ballot::new(1, 0),
        ..World::default()
    };
    for node in &mut world.nodes {
        node.vote = world.elected;
        node.is_vote_committed = true;
    }
    world.nodes[0].role = NEW_LEADER;
    world
}

pub fn add_steps(setup: &Setup, next: &mut Successors) {
    let world = next.world;
    if world.lease.is_some() {
        next.add(Step::LeaseExpires, |world| {
            world.lease = None;
            for node in &mut world.nodes {
                node.withholds_vote = false;
            }
        });
    }
    for (id, node) in world.nodes.iter().enumerate() {
        if node.role == Role::Stopped || !setup.is_member(Log::default(), id) {
            continue;
        }
        // A restart of any other node only takes options away.
        if node.is_leader() || node.withholds_vote {
            next.add(Step::Restart(id), |world| world.restart(setup, id));
        }
        if node.unsynced > 0 {
            next.add(Step::Sync(id), |world| {
                world.nodes[id].unsynced = 0;
                world.advance_commit(setup, id);
            });
        }
        add_boot_steps(setup, next, id);
        if node.is_leader() {
            add_leader_steps(setup, next, id);
        } else {
            add_election_steps(setup, next, id);
        }
    }
}

fn add_election_steps(setup: &Setup, next: &mut Successors, id: usize) {
    let world = next.world;
    let node = &world.nodes[id];
    let membership = setup.membership(node.log);
    if node.vote.term() < setup.max_term && membership.has_voter(id) {
        next.add(Step::Campaign(id), |world| {
            let candidate = &mut world.nodes[id];
            candidate.follow(setup, Ballot::new(node.vote.term() + 1, id));
            candidate.role = Role::Candidate { votes: 0 };
            world.receive_vote(setup, id, id);
        });
    }
    if !matches!(node.role, Role::Candidate { .. }) {
        return;
    }
    for (voter_id, voter) in world.nodes.iter().enumerate() {
        let is_asked = voter_id != id && membership.has_voter(voter_id);
        let is_free = (voter.vote, voter.is_vote_committed) <= (node.vote, false);
        let is_willing = voter.role != Role::Stopped && !voter.withholds_vote;
        if is_asked && is_free && is_willing && voter.log.last_id() <= node.log.last_id() {
            next.add(Step::GetVote(id, voter_id), |world| {
                world.nodes[voter_id].follow(setup, node.vote);
                world.receive_vote(setup, id, voter_id);
            });
        }
    }
}

fn add_leader_steps(setup: &Setup, next: &mut Successors, id: usize) {
    let world = next.world;
    let node = &world.nodes[id];
    let stage = node.log.stage();
    if node.log.len() - stage < setup.max_entries {
        next.add(Step::Append(id), |world| world.append(setup, id, stage));
    }
    let committed = node.log.prefix(node.log.common_len(world.committed));
    if setup.has_next_stage(node.log, id) && committed.stage() == stage {
        next.add(Step::ChangeVoters(id), |world| {
            world.append(setup, id, stage + 1);
        });
    }
    let mut supporters = only(id);
    for (follower_id, follower) in world.nodes.iter().enumerate() {
        let is_reachable = follower.role != Role::Stopped && setup.is_member(node.log, follower_id);
        if follower_id == id || !is_reachable || follower.vote > node.vote {
            continue;
        }
        if follower.vote == node.vote {
            supporters |= only(follower_id);
        }
        for len in node.log.common_len(follower.log)..=node.log.len() {
            next.add(Step::Replicate(id, follower_id, len), |world| {
                world.accept_append(setup, id, follower_id, len);
                world.record_reply(setup, id, follower_id, len);
            });
            // Otherwise the reply could only add to what the leader may do.
            if setup.has_unsynced_entries {
                next.add(Step::ReplicateUnanswered(id, follower_id, len), |world| {
                    world.accept_append(setup, id, follower_id, len);
                });
            }
        }
    }
    if node.is_alone(setup, id) || setup.has(Fault::AnswersSnapshotWhenNotAlone) {
        supporters |= only(ARBITER);
    }
    if setup.has_leases || world.elected > node.vote {
        let membership = setup.membership(node.log);
        let is_possible = |set: &Set| set & !supporters == 0 && set & only(id) != 0;
        let sets = (0..=supporters).filter(is_possible);
        for quorum in sets.filter(|set| membership.is_quorum(*set)) {
            next.add(Step::ConfirmRead(id, quorum), |world| {
                world.confirm_read(id, quorum);
            });
        }
    }
}

fn add_boot_steps(setup: &Setup, next: &mut Successors, id: usize) {
    let world = next.world;
    let node = &world.nodes[id];
    if let Boot::Proposed(entry) = node.boot {
        let applied = node.log.prefix(node.log.common_len(world.committed));
        if applied.id_at(entry.index) == entry {
            next.add(Step::ApplyBoot(id), |world| {
                world.nodes[id].boot = Boot::Applied;
            });
        }
    }
    for (leader_id, leader) in world.nodes.iter().enumerate() {
        let stage = leader.log.stage();
        let has_space = leader.log.len() - stage < setup.max_entries;
        if node.boot == Boot::Unannounced && leader.is_leader() && has_space {
            next.add(Step::ProposeBoot(id, leader_id), |world| {
                world.append(setup, leader_id, stage);
                world.nodes[id].boot = Boot::Proposed(world.nodes[leader_id].log.last_id());
            });
        }
    }
}

impl Node {
    /// Saves `vote`, which also syncs the log.
    fn follow(&mut self, setup: &Setup, vote: Ballot) {
        if vote != self.vote {
            self.is_vote_committed = false;
            self.alone = self.alone.filter(|_| setup.has(Fault::AloneOutlivesBallot));
        }
        self.vote = vote;
        self.unsynced = 0;
        self.role = Role::Follower;
    }

    /// Returns whether this node, whose ID is `id`, is alone with the object of its membership.
    pub fn is_alone(&self, setup: &Setup, id: usize) -> bool {
        let arbiter = setup.membership(self.log).arbiter_of(id);
        arbiter.is_some_and(|(object, _)| self.alone == Some(object))
    }
}

impl World {
    /// Restarts a node after a power failure. It never resumes its leadership. Its write to the
    /// store survives if `Step::TimeOut` comes first.
    pub fn restart(&mut self, setup: &Setup, id: usize) {
        let node = self.nodes[id];
        self.nodes[id] = Node {
            vote: node.vote,
            is_vote_committed: node.is_vote_committed,
            log: node.synced(),
            // Waiting for a `Boot` entry only restricts a node, and matters only for an old copy.
            boot: node.boot,
            withholds_vote: self.lease.is_some() && !setup.has(Fault::RestartForgetsHold),
            ..Node::default()
        };
    }

    pub fn stop(&mut self, setup: &Setup, id: usize) {
        self.restart(setup, id);
        self.nodes[id].role = Role::Stopped;
    }

    /// Counts a vote if node `id` is a candidate. Winning later could only hide a violation.
    pub fn receive_vote(&mut self, setup: &Setup, id: usize, voter: usize) {
        let node = &mut self.nodes[id];
        let Role::Candidate { votes } = &mut node.role else {
            return;
        };
        *votes |= only(voter);
        if !setup.membership(node.log).is_quorum(*votes) {
            return;
        }
        node.role = NEW_LEADER;
        node.is_vote_committed = true;
        self.elected = self.elected.max(node.vote);
        // A new leader acknowledges no write until its own hold has ended.
        let waits = node.withholds_vote && !setup.has(Fault::VoteAndLeaderIgnoreHold);
        if !waits && self.lease.is_some_and(|grantor| grantor < node.vote) {
            self.violation = Some(Violation::OverlappingLease);
        }
    }

    fn append(&mut self, setup: &Setup, id: usize, stage: u8) {
        let node = &mut self.nodes[id];
        node.log.push(Entry {
            leader: node.vote,
            stage,
            is_after_restore: self.old_copy == OldCopy::Restored,
        });
        node.unsynced += u8::from(setup.has_unsynced_entries);
        if !setup.membership(node.log).has_voter(ARBITER)
            && let Role::Leader { matched } = &mut node.role
        {
            matched[ARBITER] = 0;
        }
        self.advance_commit(setup, id);
    }

    fn accept_append(&mut self, setup: &Setup, leader_id: usize, follower_id: usize, len: u8) {
        let leader = self.nodes[leader_id];
        let sent = leader.log.prefix(len);
        let follower = &mut self.nodes[follower_id];
        follower.follow(setup, leader.vote);
        follower.is_vote_committed = true;
        follower.withholds_vote = self.lease.is_some();
        if !follower.log.contains(sent) {
            follower.log = sent;
        }
        // Early commit (A28).
        let membership = setup.membership(follower.log);
        let is_settled = follower.log.stage() == self.committed.stage();
        let is_offered = leader.synced().len() >= len || setup.has(Fault::OffersUnsynced);
        let is_quorum = membership.is_quorum(only(leader_id) | only(follower_id));
        if is_offered && is_settled && is_quorum && sent.last_id().leader == leader.vote {
            self.commit(setup, sent);
        }
    }

    /// Lets the leader `id` learn that `voter`, which may be the arbiter, has `len` entries.
    pub fn record_reply(&mut self, setup: &Setup, id: usize, voter: usize, len: u8) {
        let node = &mut self.nodes[id];
        if let Role::Leader { matched } = &mut node.role {
            matched[voter] = matched[voter].max(len);
            let matched = matched[voter];
            self.continue_release(setup, id, voter, matched);
        }
        self.advance_commit(setup, id);
    }

    /// Commits as much as the leader `id` may. Committing later could only hide a violation.
    fn advance_commit(&mut self, setup: &Setup, id: usize) {
        let node = self.nodes[id];
        let Role::Leader { mut matched } = node.role else {
            return;
        };
        matched[id] = node.synced().len();
        let membership = setup.membership(node.log);
        let is_committed = |len: &u8| {
            let voters = (0..=ARBITER).filter(|voter| matched[*voter] >= *len);
            membership.is_quorum(voters.map(only).sum()) && node.log.id_at(*len).leader == node.vote
        };
        if let Some(len) = (1..=node.log.len()).rfind(is_committed) {
            self.commit(setup, node.log.prefix(len));
        }
    }

    fn commit(&mut self, setup: &Setup, log: Log) {
        if self.checks_only_survival(setup) || self.committed.contains(log) {
            return;
        }
        if log.contains(self.committed) {
            self.committed = log;
        } else {
            self.violation = Some(Violation::ConflictingCommits);
        }
    }

    pub fn checks_only_survival(&self, setup: &Setup) -> bool {
        let restore = setup.restore.filter(|_| self.old_copy == OldCopy::Restored);
        restore.is_some_and(|restore| restore.checks_only_survival)
    }

    /// Runs a quorum round without delay. A lease counts from before its round, so a slower round
    /// only shortens the lease.
    fn confirm_read(&mut self, id: usize, quorum: Set) {
        let leader = self.nodes[id].vote;
        if self.elected > leader {
            self.violation = Some(Violation::StaleRead);
            return;
        }
        self.lease = Some(leader);
        for (id, node) in self.nodes.iter_mut().enumerate() {
            node.withholds_vote = quorum & only(id) != 0;
        }
    }
}
