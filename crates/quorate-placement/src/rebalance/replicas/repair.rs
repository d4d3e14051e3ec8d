//! The moves that are necessary whatever the load: off removed brokers, for a placer's rules, and
//! to other racks.

use super::{REMOVED_BROKER, ReplicaBalancer};
use crate::rebalance::loads::BalanceLoads;
use crate::rebalance::{RebalanceError, UndrainablePartition};

impl ReplicaBalancer<'_> {
    /// Moves replicas off removed brokers, to brokers with fewer violations, and to racks with
    /// fewer replicas of the partition. After [`RebalanceError::Undrainable`], the moves of all
    /// other partitions are planned.
    pub(crate) fn move_where_necessary(&mut self) -> Result<(), RebalanceError> {
        self.repair(0..self.partitions.len())
    }

    fn repair(
        &mut self,
        numbers: impl DoubleEndedIterator<Item = usize>,
    ) -> Result<(), RebalanceError> {
        // Large partitions first: the small ones then compensate for differences.
        for number in numbers.rev() {
            self.drain_partition(number)?;
            if !self.has_moves_left() || self.partitions[number].replicas.contains(&REMOVED_BROKER)
            {
                continue;
            }

            let partition = &mut self.partitions[number];
            let mut violations =
                self.planner.rules.choose_leader(partition.topic_number, &mut partition.replicas);
            // This ends: a move lowers the violations, or evens out the racks without raising them.
            while let Some((slot, to)) =
                self.move_for_rules(number, violations).or_else(|| self.move_to_other_rack(number))
            {
                self.put_replica(number, slot, to);
                violations = self.violations(number);
            }
        }
        self.report_undrainable()
    }

    /// Plans the necessary moves, and then those for the balance.
    pub(crate) fn repair_and_balance(&mut self) -> Result<(), RebalanceError> {
        self.move_where_necessary()?;
        loop {
            self.balance_loads();
            if !self.planner.rules.has_any_rules() {
                return Ok(());
            }

            // A move for the balance can make a repair possible. It never undoes one, so this ends.
            let before = self.moves.len();
            let moved = Vec::from_iter((0..self.partitions.len()).filter(|at| self.has_moved[*at]));
            self.repair(moved.into_iter())?;
            if self.moves.len() == before {
                return Ok(());
            }
        }
    }

    /// Moves replicas off removed brokers, and no others.
    pub(crate) fn drain_removed_brokers(&mut self) -> Result<(), RebalanceError> {
        (0..self.partitions.len()).rev().try_for_each(|number| self.drain_partition(number))?;
        self.report_undrainable()
    }

    fn report_undrainable(&mut self) -> Result<(), RebalanceError> {
        let mut partitions = std::mem::take(&mut self.undrainable);
        if partitions.is_empty() {
            return Ok(());
        }
        partitions.sort_by_key(|violation| violation.partition);
        Err(RebalanceError::Undrainable { partitions })
    }

    fn drain_partition(&mut self, number: usize) -> Result<(), RebalanceError> {
        let partition = self.partitions[number].index;
        let replicas = self.partitions[number].replicas.len();
        let brokers = self.broker_totals.len();
        if replicas > brokers {
            return Err(RebalanceError::TooFewBrokers { partition, replicas, brokers });
        }

        let is_removed = |broker: &usize| *broker == REMOVED_BROKER;
        while let Some(slot) = self.partitions[number].replicas.iter().position(is_removed) {
            let receiver = self.best_receiver(number, slot, 0);
            let (to, violations) = receiver.ok_or(RebalanceError::NoReceiver { partition })?;

            // Only the complete list counts: a rule may ask for a replica that comes later.
            let mut after = self.partitions[number].replicas.clone();
            after[slot] = to;
            let before = self.violations_before_drain.get(&partition).copied().unwrap_or(0);
            if violations > before && !after.contains(&REMOVED_BROKER) {
                let topic = self.partitions[number].topic_number;
                self.planner.rules.choose_leader(topic, &mut after);
                let reason = self.planner.rules.check(topic, &after).reason;
                self.undrainable.push(UndrainablePartition { partition, reason });
                break;
            }
            self.put_replica(number, slot, to);
        }
        Ok(())
    }

    /// The number of replicas of a partition in each rack. All are 0 if a placer's rules replace
    /// that about racks.
    fn replicas_in_racks(&self, number: usize) -> Vec<usize> {
        let partition = &self.partitions[number];
        let mut in_rack = vec![0; self.rack_sizes.len()];
        if self.planner.rules.keeps_rack_spread(partition.topic_number) {
            for broker in partition.replicas.iter().filter(|at| **at != REMOVED_BROKER) {
                in_rack[self.broker_racks[*broker]] += 1;
            }
        }
        in_rack
    }

    /// The best receiver for a replica, and the violations with it. It has the fewest violations,
    /// of which up to `accepted` are as good as none; then the rack with the fewest replicas of the
    /// partition; then the least load.
    fn best_receiver(&self, number: usize, slot: usize, accepted: u32) -> Option<(usize, u32)> {
        let replicas = &self.partitions[number].replicas;
        let in_rack = self.replicas_in_racks(number);
        let ideal = (accepted, in_rack.iter().copied().min().unwrap_or(0), 0);

        let mut best = None;
        for to in
            self.loads.ascending().filter(|to| self.is_receiver[*to] && !replicas.contains(to))
        {
            // Tiny replicas do not change which broker has the fewest bytes, so that one would get
            // them all.
            let is_tiny = number < self.first_relevant;
            let replica_count = if is_tiny { self.broker_totals[to].replicas } else { 0 };
            let count_level = self.planner.weighted(to, replica_count).level();

            let violations = self.violations_after(number, slot, to);
            let rank = (violations.max(accepted), in_rack[self.broker_racks[to]], count_level);
            if best.is_none_or(|(best_rank, _)| rank < best_rank) {
                best = Some((rank, (to, violations)));
            }
            if rank == ideal {
                break;
            }
        }
        best.map(|(_, receiver)| receiver)
    }

    /// A replica's position in the partition's list, and a broker on which the partition has fewer
    /// violations than `before`.
    fn move_for_rules(&self, number: usize, before: u32) -> Option<(usize, usize)> {
        if before == 0 {
            return None;
        }

        let replicas = &self.partitions[number].replicas;
        let moves = (0..replicas.len()).filter_map(|slot| {
            let (to, after) = self.best_receiver(number, slot, 0)?;
            (after < before).then_some((
                after,
                std::cmp::Reverse(self.loads.get(replicas[slot])),
                slot,
                to,
            ))
        });
        moves.min().map(|(_, _, slot, to)| (slot, to))
    }

    /// A replica's position in the partition's list, and a broker in a rack that has at least two
    /// replicas fewer.
    fn move_to_other_rack(&self, number: usize) -> Option<(usize, usize)> {
        // Nearly all partitions end at one of these two checks, without a look at the brokers.
        let replicas = &self.partitions[number].replicas;
        let rack = |slot: usize| self.broker_racks[replicas[slot]];
        if (0..replicas.len()).all(|slot| (0..slot).all(|other| rack(other) != rack(slot))) {
            return None;
        }
        let in_rack = self.replicas_in_racks(number);
        if *in_rack.iter().max()? <= in_rack.iter().min()? + 1 {
            return None;
        }

        // The replica in the fullest rack on the most loaded broker, unless the rules keep it
        // there.
        let mut slots: Vec<usize> = (0..replicas.len()).collect();
        slots.sort_by_key(|slot| (in_rack[rack(*slot)], self.loads.get(replicas[*slot])));
        let before = self.violations(number);
        slots.into_iter().rev().find_map(|slot| {
            let (to, after) = self.best_receiver(number, slot, before)?;
            let is_better = in_rack[rack(slot)] > in_rack[self.broker_racks[to]] + 1;
            (is_better && after <= before).then_some((slot, to))
        })
    }
}
