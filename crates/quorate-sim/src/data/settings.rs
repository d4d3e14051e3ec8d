//! The settings of a run that decide which failures its writes must survive.

use std::time::Duration;

use quorate_types::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DurabilitySettings {
    pub(super) has_elr: bool,
    pub(super) replication_factor: usize,
    pub(super) min_isr: usize,
    /// `unclean.leader.election.enable` of the topic.
    pub(super) allows_unclean_election: bool,
    /// Whether an operator sometimes requests unclean elections.
    pub(super) has_forced_elections: bool,
    /// `quorate.unclean.recovery.timeout.ms`
    pub(super) recovery_timeout: Duration,
    /// How often a disk is replaced, or its replica files are deleted.
    pub(super) max_lost_disks: u32,
}

impl DurabilitySettings {
    /// The settings that the guide recommends. No fault outlasts the timeout.
    pub(super) const SAFE: DurabilitySettings = DurabilitySettings {
        has_elr: true,
        replication_factor: 3,
        min_isr: 2,
        allows_unclean_election: false,
        has_forced_elections: false,
        recovery_timeout: Duration::from_secs(3600),
        max_lost_disks: 1,
    };

    pub(super) fn random(rng: &mut Rng, session_timeout: Duration) -> DurabilitySettings {
        DurabilitySettings {
            has_elr: !rng.one_in(4),
            replication_factor: 3,
            min_isr: 1 + rng.index(3),
            allows_unclean_election: rng.one_in(6),
            has_forced_elections: rng.one_in(4),
            recovery_timeout: session_timeout / 2,
            max_lost_disks: [1, 3, 10][rng.index(3)],
        }
    }

    /// Varies the settings for a run with the repair, which is most likely to do harm where there
    /// are few replicas, or where elections are forced.
    pub(super) fn with_few_replicas(self, rng: &mut Rng) -> DurabilitySettings {
        let replication_factor = 1 + rng.index(3);
        DurabilitySettings {
            replication_factor,
            // A minimum above the factor is capped by the replicas, and so changes during a move.
            min_isr: if rng.one_in(4) {
                replication_factor + 1
            } else {
                self.min_isr.min(1 + rng.index(replication_factor))
            },
            allows_unclean_election: rng.one_in(2),
            has_forced_elections: rng.one_in(2),
            // The only replica of a partition leads even without its files, as in Kafka.
            max_lost_disks: if replication_factor == 1 { 0 } else { self.max_lost_disks },
            ..self
        }
    }
}
