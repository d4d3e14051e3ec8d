//! Brokers in the order of their load.

use std::collections::BTreeSet;
use std::ops::Bound;

/// An amount of replicas, leaders or bytes on a broker with a weight.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Weighted {
    pub(crate) amount: u64,
    pub(crate) weight: u64,
}

impl Weighted {
    /// A weight of 0 counts as 1.
    pub(crate) fn new(amount: u64, weight: u64) -> Weighted {
        Weighted { amount, weight: weight.max(1) }
    }

    /// The amount for each unit of weight, as a fixed-point number. It is equal in a balanced
    /// cluster.
    pub(crate) fn level(self) -> u128 {
        (u128::from(self.amount) << 32) / u128::from(self.weight)
    }

    /// Twice the amount that has to move to `other` for equal levels; with equal weights, the
    /// difference. Moving less than this improves the balance.
    pub(crate) fn gap_to(self, other: Weighted) -> u64 {
        let scaled = |of: Weighted, by: Weighted| u128::from(of.amount) * u128::from(by.weight);
        let surplus = scaled(self, other).saturating_sub(scaled(other, self));
        u64::try_from(2 * surplus / u128::from(self.weight + other.weight)).unwrap_or(u64::MAX)
    }

    /// The level halfway through giving one away. Moving one improves the balance if this is above
    /// the [`level_when_taking`](Self::level_when_taking) of the receiver (the method of
    /// Sainte-Laguë).
    pub(super) fn level_when_giving(self) -> u128 {
        Weighted { amount: (2 * self.amount).saturating_sub(1), ..self }.level()
    }

    /// The level halfway through taking one more.
    pub(super) fn level_when_taking(self) -> u128 {
        Weighted { amount: 2 * self.amount + 1, ..self }.level()
    }
}

/// When the bytes of two brokers are too different, and which replica may move between them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tolerance {
    /// The difference of levels that is left alone, in percent of the mean.
    pub(crate) difference_percent: u64,
    /// The largest replica that moves, in percent of the gap. At 100, the two would only exchange
    /// their roles.
    pub(crate) size_percent: u64,
}

impl Tolerance {
    /// That of [`Measure::Bytes`](super::Measure::Bytes).
    pub(super) const BYTES: Tolerance = Tolerance { difference_percent: 10, size_percent: 75 };

    /// Without a `mean` level, the lower one counts: the mean of a cluster says nothing about one
    /// of its pools.
    pub(super) fn is_exceeded(self, from: Weighted, to: Weighted, mean: Option<u128>) -> bool {
        let tolerated = mean.unwrap_or(to.level()) * u128::from(self.difference_percent) / 100;
        from.level() > to.level() + tolerated
    }

    pub(super) fn size_max(self, from: Weighted, to: Weighted) -> u64 {
        (u128::from(from.gap_to(to)) * u128::from(self.size_percent) / 100) as u64
    }
}

/// The load of each broker, and the brokers sorted by it.
pub(crate) struct BrokerLoads<L> {
    loads: Vec<L>,
    sorted: BTreeSet<(L, usize)>,
}

impl<L: Copy + Ord> BrokerLoads<L> {
    pub(super) fn new(loads: Vec<L>) -> BrokerLoads<L> {
        let sorted = loads.iter().copied().zip(0..).collect();
        BrokerLoads { loads, sorted }
    }

    pub(super) fn get(&self, broker: usize) -> L {
        self.loads[broker]
    }

    pub(super) fn set_load(&mut self, broker: usize, load: L) {
        self.sorted.remove(&(self.loads[broker], broker));
        self.sorted.insert((load, broker));
        self.loads[broker] = load;
    }

    /// The next broker with a higher load than `previous`, or the one with the lowest load.
    pub(super) fn next_broker_by_load(&self, previous: Option<usize>) -> Option<usize> {
        let start = match previous {
            Some(broker) => Bound::Excluded((self.loads[broker], broker)),
            None => Bound::Unbounded,
        };
        let mut higher = self.sorted.range((start, Bound::Unbounded));
        higher.next().map(|(_, broker)| *broker)
    }

    /// The brokers, from the lowest load to the highest.
    pub(super) fn ascending(&self) -> impl Iterator<Item = usize> {
        self.sorted.iter().map(|(_, broker)| *broker)
    }

    fn most_loaded_broker(&self, is_allowed: impl Fn(usize) -> bool) -> Option<usize> {
        let mut brokers = self.sorted.iter().rev().map(|(_, broker)| *broker);
        brokers.find(|broker| is_allowed(*broker))
    }
}

/// Something that is distributed among brokers.
pub(crate) trait BalanceLoads {
    type Load: Copy + Ord;

    fn loads(&self) -> &BrokerLoads<Self::Load>;

    /// Moves a part of a broker's load to a less loaded broker. If that is not possible or does not
    /// improve the balance, returns all brokers that are known not to be relievable, including this
    /// one.
    fn relieve_broker(&mut self, broker: usize) -> Result<(), Vec<usize>>;

    /// Whether the plan may have more moves.
    fn has_moves_left(&self) -> bool;

    /// Called before the brokers are tried once more.
    fn begin_pass(&mut self) {}

    /// Relieves the most loaded broker until this is not possible for any broker.
    fn balance_loads(&mut self) {
        let mut is_final = vec![false; self.loads().loads.len()];
        let mut has_changed = false;
        while self.has_moves_left() {
            match self.loads().most_loaded_broker(|broker| !is_final[broker]) {
                Some(broker) => match self.relieve_broker(broker) {
                    Ok(()) => has_changed = true,
                    Err(brokers) => brokers.into_iter().for_each(|broker| is_final[broker] = true),
                },
                // A later change may have made another one possible.
                None if has_changed => {
                    is_final.fill(false);
                    has_changed = false;
                    self.begin_pass();
                }
                None => return,
            }
        }
    }
}
