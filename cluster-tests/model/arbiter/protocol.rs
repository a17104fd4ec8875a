//! The steps of the arbiter, as in `voter.rs`, `record.rs`, `acknowledgments.rs` and `retire.rs` of
//! `src/consensus/arbiter/`, and those of its store.
//!
//! A write is a request that takes effect at any later time or never, also after its sender has
//! timed out or restarted. Its response can be delayed or lost, and the request can be repeated.
//! The first write to take effect invalidates all others, so one delayed write at a time is enough.

use super::setup::{Fault, Setup};
use super::state::{
    ARBITER, Boot, Change, Phase, Purpose, Record, Recovery, Role, Step, Successors, Tenure, World,
    Write, only,
};

pub fn add_steps(setup: &Setup, next: &mut Successors) {
    let world = next.world;
    for (object, stored) in world.objects.iter().enumerate() {
        if let Some(write) = stored.stray_write
            && world.accepts_write(setup, object, write)
        {
            next.add(Step::StrayWriteTakesEffect(object), |world| {
                world.overwrite(setup, object, write.new);
            });
        }
    }
    if setup.has(Fault::RecreatesObject) {
        next.add(Step::RecreateObject, |world| {
            world.overwrite(setup, 0, Record::default());
        });
    }
    for (id, node) in world.nodes.iter().enumerate() {
        match node.change {
            None => add_beginnings(setup, next, id),
            Some(change) => add_progress(setup, next, id, change),
        }
        if node.is_leader() && node.is_alone(setup, id) {
            let len = match setup.has(Fault::AcknowledgesUnsynced) {
                true => node.log.len(),
                false => node.synced().len(),
            };
            next.add(Step::ArbiterAcknowledges(id), |world| {
                world.record_reply(setup, id, ARBITER, len);
            });
        }
    }
    if setup.has_recovery {
        add_recovery_steps(setup, next);
    }
}

/// Returns the stored object that the requests of `tenure` reach.
fn location(setup: &Setup, tenure: Tenure) -> usize {
    match setup.has(Fault::VotersUseDifferentStores) {
        true => tenure.leader.node(),
        false => usize::from(tenure.object),
    }
}

fn add_beginnings(setup: &Setup, next: &mut Successors, id: usize) {
    let node = &next.world.nodes[id];
    let Some((object, _)) = setup.membership(node.log).arbiter_of(id) else {
        return;
    };
    let ignores_hold =
        setup.has(Fault::VoteIgnoresHold) || setup.has(Fault::VoteAndLeaderIgnoreHold);
    let purposes: &[Purpose] = match node.role {
        Role::Leader { .. } => &[Purpose::Claim, Purpose::Release],
        Role::Candidate { votes } if votes & only(ARBITER) != 0 => &[],
        Role::Candidate { .. } if !node.withholds_vote || ignores_hold => &[Purpose::Vote],
        _ => &[],
    };
    for &purpose in purposes {
        // Only a vote uses these, and leaving them out otherwise merges equivalent states.
        let candidate = (purpose == Purpose::Vote).then_some(node);
        let phase = Phase::Reading {
            last_entry: candidate.map(|node| node.log.last_id()).unwrap_or_default(),
            is_boot_applied: candidate.is_some_and(|node| node.boot == Boot::Applied),
        };
        let leader = node.vote;
        let change = Change {
            purpose,
            tenure: Tenure { leader, object },
            phase,
        };
        if setup.has_slow_reads {
            next.add(Step::Begin(id, purpose), |world| {
                world.nodes[id].change = Some(change)
            });
        } else {
            add_reads(setup, next, id, change);
        }
    }
}

fn add_reads(setup: &Setup, next: &mut Successors, id: usize, change: Change) {
    let purpose = change.purpose;
    if purpose == Purpose::Release {
        return next.add(Step::PrepareRelease(id), |world| {
            world.read_object(setup, id, change);
            if setup.has(Fault::ReleasesWithoutFreshReply) {
                let matched = world.nodes[id].log.common_len(world.nodes[1 - id].log);
                world.continue_release(setup, id, 1 - id, matched);
            }
        });
    }
    next.add(Step::Hold(id, purpose), |world| {
        world.read_object(setup, id, change);
        world.execute_write(setup, id);
    });
    if !next.world.has_delayed_write(location(setup, change.tenure)) {
        next.add(Step::SendHold(id, purpose), |world| {
            world.read_object(setup, id, change)
        });
    }
}

fn add_progress(setup: &Setup, next: &mut Successors, id: usize, change: Change) {
    next.add(Step::TimeOut(id), |world| world.abandon_change(setup, id));
    match change.phase {
        Phase::Reading { .. } => add_reads(setup, next, id, change),
        Phase::Confirming { .. } => {}
        Phase::Writing(_) => next.add(Step::WriteTakesEffect(id), |world| {
            world.execute_write(setup, id)
        }),
        Phase::Written { has_lapsed } => next.add(Step::ReceiveResponse(id), |world| {
            world.receive_response(setup, id, change.tenure, has_lapsed);
        }),
    }
}

/// Returns whether the arbiter votes for the candidate of `change`.
fn accepts_candidate(setup: &Setup, record: Record, change: Change) -> bool {
    let Phase::Reading {
        last_entry,
        is_boot_applied,
    } = change.phase
    else {
        return false;
    };
    let candidate = change.tenure.leader;
    let is_new_term = record.vote.term() < candidate.term()
        || record.vote == candidate && setup.has(Fault::VoteAcceptsSameTerm);
    let is_current = match record.holder() {
        Some(holder) => holder == candidate.node() || setup.has(Fault::VoteIgnoresHolder),
        None => is_boot_applied || setup.has(Fault::VoteIgnoresBoot),
    };
    let has_entry = record.last_entry <= last_entry || setup.has(Fault::VoteIgnoresLastEntry);
    is_new_term && is_current && has_entry
}

fn add_recovery_steps(setup: &Setup, next: &mut Successors) {
    let record = next.world.objects[0].record;
    match next.world.recovery {
        Recovery::NotStarted => {
            for survivor in 0..2 {
                let must_watch = record.holder().is_some_and(|holder| holder != survivor);
                next.add(Step::BeginRecovery(survivor), |world| {
                    world.stop(setup, survivor);
                    world.recovery = match must_watch && !setup.has(Fault::RetiresWithoutWatching) {
                        true => Recovery::Watching,
                        false => Recovery::Retiring,
                    };
                });
            }
        }
        // The object is unchanged, so every write that took effect was sent before the watch began.
        Recovery::Watching => next.add(Step::WatchEnds, |world| {
            world.recovery = Recovery::Retiring;
            for node in &mut world.nodes {
                node.alone = node.alone.filter(|_| setup.has(Fault::AloneNeverLapses));
                if let Some(Change { phase, .. }) = &mut node.change
                    && let Phase::Written { has_lapsed } = phase
                {
                    *has_lapsed = !setup.has(Fault::LapseCountsFromResponse);
                }
            }
        }),
        Recovery::Retiring => next.add(Step::Retire, |world| {
            let retired = Record {
                is_retired: true,
                ..record
            };
            world.overwrite(setup, 0, retired);
            world.recovery = Recovery::Ended;
        }),
        Recovery::Ended => {}
    }
}

impl World {
    fn has_delayed_write(&self, object: usize) -> bool {
        let is_writing = |change: Change| {
            matches!(change.phase, Phase::Writing(_)) && usize::from(change.tenure.object) == object
        };
        let mut changes = self.nodes.iter().filter_map(|node| node.change);
        self.objects[object].stray_write.is_some() || changes.any(is_writing)
    }

    pub fn abandon_change(&mut self, setup: &Setup, id: usize) {
        if let Some(change) = self.nodes[id].change.take()
            && let Phase::Writing(write) = change.phase
        {
            self.objects[location(setup, change.tenure)].stray_write = Some(write);
        }
    }

    /// Lets the write of node `id` take effect, if it has sent one and the condition holds.
    fn execute_write(&mut self, setup: &Setup, id: usize) {
        let Some(change) = self.nodes[id].change else {
            return;
        };
        let object = location(setup, change.tenure);
        if let Phase::Writing(write) = change.phase
            && self.accepts_write(setup, object, write)
        {
            // The client library may repeat the request.
            self.objects[object].stray_write.get_or_insert(write);
            self.overwrite(setup, object, write.new);
            // A delay of the response only takes options away, unless the lapse matters.
            if setup.has_recovery {
                let phase = Phase::Written { has_lapsed: false };
                self.nodes[id].change = Some(Change { phase, ..change });
            } else {
                self.receive_response(setup, id, change.tenure, false);
            }
        }
    }

    fn receive_response(&mut self, setup: &Setup, id: usize, tenure: Tenure, has_lapsed: bool) {
        let node = &mut self.nodes[id];
        node.change = None;
        if node.vote == tenure.leader {
            node.alone = (!has_lapsed).then_some(tenure.object);
            self.receive_vote(setup, id, ARBITER);
        }
    }

    /// Sends the write of a waiting release, if a new reply of `voter` allows that. The response to
    /// this write changes nothing.
    pub fn continue_release(&mut self, setup: &Setup, id: usize, voter: usize, matched: u8) {
        let node = &mut self.nodes[id];
        if let Some(Change { tenure, phase, .. }) = node.change
            && let Phase::Confirming {
                write,
                partner,
                last_index,
            } = phase
            && tenure.leader == node.vote
            && usize::from(partner) == voter
            && (matched >= last_index || setup.has(Fault::ReleasesBeforeCatchUp))
        {
            node.change = None;
            self.objects[location(setup, tenure)].stray_write = Some(write);
        }
    }

    fn read_object(&mut self, setup: &Setup, id: usize, change: Change) {
        let phase = self.phase_after_read(setup, id, change);
        self.nodes[id].change = phase.map(|phase| Change { phase, ..change });
    }

    /// Lets node `id` act on the object that it has read. Returns the next phase of its change.
    fn phase_after_read(&mut self, setup: &Setup, id: usize, change: Change) -> Option<Phase> {
        let record = self.objects[location(setup, change.tenure)].record;
        let node = &mut self.nodes[id];
        let Tenure { leader, object } = change.tenure;
        let is_retired = record.is_retired && !setup.has(Fault::IgnoresRetirement);
        let is_superseded = record.vote > leader && !setup.has(Fault::LeaderIgnoresLaterWriter);
        let write = |is_held, last_entry| Write {
            expected: record,
            new: Record {
                vote: leader,
                is_held,
                // This field only restricts candidates, and is needed only against an old copy.
                last_entry: match setup.restore {
                    Some(_) => record.last_entry.max(last_entry),
                    None => record.last_entry,
                },
                ..record
            },
        };
        match change.purpose {
            Purpose::Vote => {
                let is_accepted = !is_retired && accepts_candidate(setup, record, change);
                // A process knows only the syncs of its own appends, and may have made none.
                is_accepted.then(|| Phase::Writing(write(true, record.last_entry)))
            }
            _ if is_retired || is_superseded => {
                node.alone = None;
                None
            }
            Purpose::Claim => {
                let resumes = setup.has(Fault::AloneWithoutNewWrite) && record.holder() == Some(id);
                if resumes || setup.has(Fault::AloneBeforeWriteIsConfirmed) {
                    node.alone = (node.vote == leader).then_some(object);
                }
                let write = write(true, node.synced().last_id());
                (!resumes).then_some(Phase::Writing(write))
            }
            Purpose::Release => {
                node.alone = node.alone.filter(|_| setup.has(Fault::ReleasesWhileAlone));
                let (enrolled, partner) = setup.membership(node.log).arbiter_of(id)?;
                let is_same_tenure = node.is_leader() && node.vote == leader && enrolled == object;
                (record.is_held && is_same_tenure).then(|| Phase::Confirming {
                    write: write(false, node.log.last_id()),
                    partner: partner as u8,
                    last_index: node.log.len(),
                })
            }
        }
    }

    /// Evaluates the condition of a write. The version is the content, as if the ETag were its hash.
    fn accepts_write(&self, setup: &Setup, object: usize, write: Write) -> bool {
        self.objects[object].record == write.expected || setup.has(Fault::UnconditionalWrites)
    }

    /// Stores `record`. With the counter, no earlier content can recur, so this also fails every
    /// request that depends on an earlier read. A search thus needs no limit on the number of writes.
    fn overwrite(&mut self, setup: &Setup, object: usize, record: Record) {
        self.objects[object].record = record;
        if setup.has(Fault::NoCounter) || setup.has(Fault::UnconditionalWrites) {
            return;
        }
        self.objects[object].stray_write = None;
        for node in &mut self.nodes {
            node.change.take_if(|change| {
                let has_read = matches!(change.phase, Phase::Confirming { .. } | Phase::Writing(_));
                has_read && location(setup, change.tenure) == object
            });
        }
        let is_conditional = !setup.has(Fault::RetiresUnconditionally);
        if self.recovery == Recovery::Watching
            || self.recovery == Recovery::Retiring && is_conditional
        {
            self.recovery = Recovery::Ended;
        }
    }
}
