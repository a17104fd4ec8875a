//! The steps that copy a voter's disk, and later start the voter from that copy.

use super::log::Ballot;
use super::setup::{Restore, Setup, Victim};
use super::state::{Boot, OldCopy, Record, Role, Step, Successors, World};

pub fn add_steps(setup: &Setup, next: &mut Successors) {
    let Some(restore) = setup.restore else {
        return;
    };
    let world = next.world;
    match world.old_copy {
        OldCopy::NotTaken => {
            for (id, node) in world.nodes[..2].iter().enumerate() {
                next.add(Step::CopyDisk(id), |world| {
                    world.old_copy = OldCopy::Taken {
                        node: id as u8,
                        vote: node.vote,
                        log: node.synced(),
                    };
                });
            }
        }
        OldCopy::Taken { node, vote, log } if is_victim(world, restore, usize::from(node)) => {
            let id = usize::from(node);
            next.add(Step::RestoreDisk(id), |world| {
                if restore.victim != Victim::Other {
                    forget_permitted_losses(world, restore, id);
                }
                if restore.stops_other_voter {
                    world.stop(setup, 1 - id);
                }
                world.restart(setup, id);
                let node = &mut world.nodes[id];
                node.vote = vote;
                node.is_vote_committed = false;
                node.log = log;
                node.boot = Boot::Unannounced;
                world.old_copy = OldCopy::Restored;
            });
        }
        _ => {}
    }
}

/// Returns the records that name node `id` as the holder, whether stored or in flight.
fn held_records(world: &World, id: usize) -> impl Iterator<Item = Record> {
    let records = world.objects.iter().flat_map(|object| {
        let stray = object.stray_write.map(|write| write.new);
        [Some(object.record), stray].into_iter().flatten()
    });
    records.filter(move |record| record.holder() == Some(id))
}

fn is_victim(world: &World, restore: Restore, id: usize) -> bool {
    let record = world.objects[0].record;
    match restore.victim {
        Victim::Other => held_records(world, id).next().is_none(),
        Victim::CurrentHolder => record.holder() == Some(id) && record.vote == world.nodes[id].vote,
        Victim::AnyHolder => held_records(world, id).next().is_some(),
    }
}

/// Removes the entries that the holder `id` is permitted to lose from those that must survive.
fn forget_permitted_losses(world: &mut World, restore: Restore, id: usize) {
    let committed = world.committed;
    let mut len = committed.len();
    if restore.may_lose_unreplicated {
        len = committed.common_len(world.nodes[1 - id].synced());
    }
    for record in held_records(world, id).filter(|_| restore.may_lose_unrecorded) {
        let last_recorded = (1..=len).rfind(|index| committed.id_at(*index) <= record.last_entry);
        len = last_recorded.unwrap_or(0);
    }
    world.committed = committed.prefix(len);
    let other = &mut world.nodes[1 - id];
    // The holder's own leadership is lost with its disk, so a lower ballot may follow it.
    world.elected = Ballot::default();
    if let Role::Leader { matched } = &mut other.role {
        matched[id] = matched[id].min(len);
        world.elected = other.vote;
    }
}
