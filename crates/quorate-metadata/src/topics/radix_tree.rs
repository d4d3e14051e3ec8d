//! An immutable array, stored as a tree with sixteen values in each leaf.
//!
//! A clone copies a pointer. A change copies one leaf and the path to it, if they are shared. A
//! comparison skips shared parts.
//!
//! Every change asks each node on its path whether it is shared. The `Arc` of the standard library
//! needs an atomic write for that, because of its weak references. The `Arc` of `triomphe` only
//! reads.

use std::ops::Range;
#[cfg(not(feature = "triomphe"))]
pub(super) use std::sync::Arc;

#[cfg(feature = "triomphe")]
pub(super) use triomphe::Arc;

const FAN_OUT: usize = 16;
const BITS: u32 = 4;

/// Values by index. Sparse indexes are cheap as well.
#[derive(Clone)]
pub(super) struct RadixTree<T> {
    root: TreeNode<T>,
    /// The number of levels above the leaves.
    height: u32,
}

type Leaf<T> = [Option<T>; FAN_OUT];
type Inner<T> = [TreeNode<T>; FAN_OUT];

enum TreeNode<T> {
    Empty,
    Inner(Arc<Inner<T>>),
    Leaf(Arc<Leaf<T>>),
}

impl<T> Default for RadixTree<T> {
    fn default() -> Self {
        RadixTree { root: TreeNode::Empty, height: 0 }
    }
}

impl<T> Clone for TreeNode<T> {
    fn clone(&self) -> Self {
        match self {
            TreeNode::Empty => TreeNode::Empty,
            TreeNode::Inner(inner) => TreeNode::Inner(inner.clone()),
            TreeNode::Leaf(leaf) => TreeNode::Leaf(leaf.clone()),
        }
    }
}

impl<T: Clone> RadixTree<T> {
    /// Sets or removes a value. Returns the previous value.
    pub(super) fn set(&mut self, index: u32, value: Option<T>) -> Option<T> {
        if let Some(value) = value {
            return self.entry(index).replace(value);
        }

        let before = self.get(index)?.clone();
        let index = u64::from(index);
        self.root.remove_range(&(index..index + 1), self.height, 0);
        Some(before)
    }

    /// The value at that index, which is inserted if there is none.
    pub(super) fn get_or_insert_with(&mut self, index: u32, new: impl FnOnce() -> T) -> &mut T {
        self.entry(index).get_or_insert_with(new)
    }

    /// Removes the values in that range.
    pub(super) fn remove_range(&mut self, range: Range<u32>) {
        let range = u64::from(range.start)..u64::from(range.end);
        self.root.remove_range(&range, self.height, 0);
    }

    /// A mutable reference to a value. Shared nodes on its path are copied even if there is no
    /// value.
    #[inline]
    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        if height_for(index) > self.height {
            return None;
        }

        let mut child = &mut self.root;
        let mut level = self.height;
        loop {
            match child {
                TreeNode::Empty => return None,
                TreeNode::Leaf(leaf) => return Arc::make_mut(leaf)[child_index(index, 0)].as_mut(),
                TreeNode::Inner(inner) => {
                    child = &mut Arc::make_mut(inner)[child_index(index, level)];
                    level -= 1;
                }
            }
        }
    }

    /// The place of a value, on a path that is not shared. The caller must leave a value in that
    /// place, because only a removal frees empty nodes.
    fn entry(&mut self, index: u32) -> &mut Option<T> {
        while self.height < height_for(index) {
            self.add_level();
        }

        let mut child = &mut self.root;
        let mut level = self.height;
        loop {
            match child {
                TreeNode::Empty => *child = TreeNode::without_values(level),
                TreeNode::Leaf(leaf) => return &mut Arc::make_mut(leaf)[child_index(index, 0)],
                TreeNode::Inner(inner) => {
                    child = &mut Arc::make_mut(inner)[child_index(index, level)];
                    level -= 1;
                }
            }
        }
    }

    #[cold]
    fn add_level(&mut self) {
        if !matches!(self.root, TreeNode::Empty) {
            let mut top: Inner<T> = std::array::from_fn(|_| TreeNode::Empty);
            top[0] = std::mem::replace(&mut self.root, TreeNode::Empty);
            self.root = TreeNode::Inner(Arc::new(top));
        }
        self.height += 1;
    }
}

impl<T> RadixTree<T> {
    /// The value at that index.
    pub(super) fn get(&self, index: u32) -> Option<&T> {
        if height_for(index) > self.height {
            return None;
        }
        let mut child = &self.root;
        let mut level = self.height;
        loop {
            match child {
                TreeNode::Empty => return None,
                TreeNode::Leaf(leaf) => return leaf[child_index(index, 0)].as_ref(),
                TreeNode::Inner(inner) => {
                    child = &inner[child_index(index, level)];
                    level -= 1;
                }
            }
        }
    }

    /// The values from that index on, in order.
    pub(super) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &T)> {
        let leaves = UnsharedLeaves::new(
            NodeView::Empty,
            NodeView::of(self, self.height),
            self.height,
            first,
        );
        leaves.flat_map(move |(base, _, leaf)| {
            let skipped = first.saturating_sub(base) as usize;
            (skipped..FAN_OUT).filter_map(move |slot| Some((base + slot as u32, leaf.value(slot)?)))
        })
    }

    /// The pairs of values that differ.
    pub(super) fn diff<'a>(
        &'a self,
        other: &'a RadixTree<T>,
    ) -> impl Iterator<Item = (u32, Option<&'a T>, Option<&'a T>)>
    where
        T: PartialEq,
    {
        self.diff_by(other, |left, right| left != right)
    }

    /// The pairs of values for which `differs` is true, skipping the leaves that both trees share.
    pub(super) fn diff_by<'a>(
        &'a self,
        other: &'a RadixTree<T>,
        differs: impl Fn(Option<&T>, Option<&T>) -> bool,
    ) -> impl Iterator<Item = (u32, Option<&'a T>, Option<&'a T>)> {
        let height = self.height.max(other.height);
        let leaves =
            UnsharedLeaves::new(NodeView::of(self, height), NodeView::of(other, height), height, 0);
        leaves.flat_map(move |(base, left, right)| {
            // Collect the results in a bit mask, because a branch for each value would be
            // unpredictable.
            let bit = |slot| u64::from(differs(left.value(slot), right.value(slot))) << slot;
            let slots = set_bits((0..FAN_OUT).map(bit).sum());
            slots.map(move |slot| (base + slot as u32, left.value(slot), right.value(slot)))
        })
    }
}

/// The indexes of the bits that are set, in ascending order.
#[inline]
pub(super) fn set_bits(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let index = (bits != 0).then(|| bits.trailing_zeros() as usize)?;
        bits &= bits - 1;
        Some(index)
    })
}

impl<T: Clone> TreeNode<T> {
    #[cold]
    fn without_values(level: u32) -> TreeNode<T> {
        if level == 0 {
            TreeNode::Leaf(Arc::new(std::array::from_fn(|_| None)))
        } else {
            TreeNode::Inner(Arc::new(std::array::from_fn(|_| TreeNode::Empty)))
        }
    }

    /// Removes the values in the range from a subtree whose first index is `base`.
    fn remove_range(&mut self, range: &Range<u64>, level: u32, base: u64) {
        let end = base + (1 << (BITS * (level + 1)));
        if range.end <= base || end <= range.start {
            return;
        }
        if range.start <= base && end <= range.end {
            *self = TreeNode::Empty;
            return;
        }

        let empty = match self {
            TreeNode::Empty => return,
            TreeNode::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                for (index, value) in (base..).zip(leaf.iter_mut()) {
                    if range.contains(&index) {
                        *value = None;
                    }
                }
                leaf.iter().all(Option::is_none)
            }
            TreeNode::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                for (slot, child) in (0..).zip(inner.iter_mut()) {
                    child.remove_range(range, level - 1, base + (slot << (BITS * level)));
                }
                inner.iter().all(|child| matches!(child, TreeNode::Empty))
            }
        };

        if empty {
            *self = TreeNode::Empty;
        }
    }
}

/// A subtree, possibly lifted to a larger height.
enum NodeView<'a, T> {
    Empty,
    Lifted(&'a TreeNode<T>, u32),
    Node(&'a TreeNode<T>),
}

impl<T> Clone for NodeView<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for NodeView<'_, T> {}

impl<'a, T> NodeView<'a, T> {
    fn of(tree: &'a RadixTree<T>, height: u32) -> NodeView<'a, T> {
        NodeView::with_extra_height(&tree.root, height - tree.height)
    }

    fn with_extra_height(root: &'a TreeNode<T>, by: u32) -> NodeView<'a, T> {
        match (root, by) {
            (TreeNode::Empty, _) => NodeView::Empty,
            (node, 0) => NodeView::Node(node),
            (node, by) => NodeView::Lifted(node, by),
        }
    }

    fn child(self, slot: usize) -> NodeView<'a, T> {
        match self {
            NodeView::Lifted(root, by) if slot == 0 => NodeView::with_extra_height(root, by - 1),
            NodeView::Node(TreeNode::Inner(inner)) => NodeView::with_extra_height(&inner[slot], 0),
            _ => NodeView::Empty,
        }
    }

    fn value(self, slot: usize) -> Option<&'a T> {
        match self {
            NodeView::Node(TreeNode::Leaf(leaf)) => leaf[slot].as_ref(),
            _ => None,
        }
    }

    /// Whether both are the same memory, or empty.
    fn is_shared_with(self, other: NodeView<'a, T>) -> bool {
        match (self, other) {
            (NodeView::Empty, NodeView::Empty) => true,
            (NodeView::Node(TreeNode::Leaf(left)), NodeView::Node(TreeNode::Leaf(right))) => {
                Arc::ptr_eq(left, right)
            }
            (NodeView::Node(TreeNode::Inner(left)), NodeView::Node(TreeNode::Inner(right))) => {
                Arc::ptr_eq(left, right)
            }
            _ => false,
        }
    }
}

/// Iterates over the leaves of two trees at once, with their first indexes, and skips shared parts.
struct UnsharedLeaves<'a, T> {
    path: Vec<DiffFrame<'a, T>>,
    first: u64,
}

struct DiffFrame<'a, T> {
    left: NodeView<'a, T>,
    right: NodeView<'a, T>,
    level: u32,
    base: u64,
    next: usize,
}

impl<'a, T> UnsharedLeaves<'a, T> {
    fn new(
        left: NodeView<'a, T>,
        right: NodeView<'a, T>,
        height: u32,
        first: u32,
    ) -> UnsharedLeaves<'a, T> {
        let mut pairs = UnsharedLeaves {
            path: Vec::with_capacity(height as usize + 1),
            first: u64::from(first),
        };
        pairs.descend_into(left, right, height, 0);
        pairs
    }

    fn descend_into(
        &mut self,
        left: NodeView<'a, T>,
        right: NodeView<'a, T>,
        level: u32,
        base: u64,
    ) {
        if left.is_shared_with(right) {
            return;
        }
        let passed = self.first.saturating_sub(base) >> (BITS * level);
        self.path.push(DiffFrame {
            left,
            right,
            level,
            base,
            next: usize::try_from(passed).unwrap_or(FAN_OUT),
        });
    }
}

impl<'a, T> Iterator for UnsharedLeaves<'a, T> {
    type Item = (u32, NodeView<'a, T>, NodeView<'a, T>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let frame = self.path.last_mut()?;
            let DiffFrame { left, right, level, base, next: slot } = *frame;
            if slot >= FAN_OUT {
                self.path.pop();
            } else if level == 0 {
                self.path.pop();
                return Some((u32::try_from(base).ok()?, left, right));
            } else {
                frame.next += 1;
                let base = base + ((slot as u64) << (BITS * level));
                self.descend_into(left.child(slot), right.child(slot), level - 1, base);
            }
        }
    }
}

#[inline]
fn child_index(index: u32, level: u32) -> usize {
    ((index >> (BITS * level)) as usize) % FAN_OUT
}

/// The number of levels above the leaves for that index.
#[inline]
fn height_for(index: u32) -> u32 {
    (index | 1).ilog2() / BITS
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn index() -> impl Strategy<Value = u32> {
        prop_oneof![0..40u32, 250..260u32, 65_530..65_540u32, Just(u32::MAX), any::<u32>()]
    }

    fn edits() -> impl Strategy<Value = Vec<(u32, Option<u8>)>> {
        prop::collection::vec((index(), prop::option::weighted(0.7, 0..4u8)), 0..80)
    }

    fn apply_edits(
        tree: &mut RadixTree<u8>,
        model: &mut BTreeMap<u32, u8>,
        edits: &[(u32, Option<u8>)],
    ) {
        for (index, value) in edits {
            let before = match value {
                Some(value) => model.insert(*index, *value),
                None => model.remove(index),
            };
            assert_eq!(tree.set(*index, *value), before);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn a_radix_tree_is_a_map(first in edits(), second in edits(), from in index(), length in index()) {
            let mut tree = RadixTree::default();
            let mut model = BTreeMap::new();
            apply_edits(&mut tree, &mut model, &first);
            let old = tree.clone();
            let old_model = model.clone();
            apply_edits(&mut tree, &mut model, &second);

            let all: Vec<_> = tree.iter_from(from).map(|(index, value)| (index, *value)).collect();
            prop_assert_eq!(all, model.range(from..).map(|(i, v)| (*i, *v)).collect::<Vec<_>>());
            for (index, value) in &model {
                prop_assert_eq!(tree.get(*index), Some(value));
            }
            let kept: Vec<_> = old.iter_from(0).map(|(index, value)| (index, *value)).collect();
            prop_assert_eq!(kept, old_model.clone().into_iter().collect::<Vec<_>>());

            let mut cut = old.clone();
            cut.remove_range(from..from.saturating_add(length));
            let left: Vec<_> = cut.iter_from(0).map(|(index, value)| (index, *value)).collect();
            let mut expected = old_model.clone();
            expected.retain(|index, _| !(from..from.saturating_add(length)).contains(index));
            prop_assert_eq!(left, expected.into_iter().collect::<Vec<_>>());

            let found: Vec<u32> = old.diff(&tree).map(|(index, _, _)| index).collect();
            let keys = old_model.keys().chain(model.keys()).collect::<std::collections::BTreeSet<_>>();
            let differing = keys.into_iter().filter(|key| old_model.get(key) != model.get(key));
            prop_assert_eq!(found, differing.copied().collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_change_leaves_all_other_leaves_shared() {
        let mut tree = RadixTree::default();
        for index in 0..5000 {
            tree.set(index, Some(index));
        }
        let old = tree.clone();
        if let Some(value) = tree.get_mut(1234) {
            *value = 0;
        }
        assert_eq!(old.diff_by(&tree, |_, _| true).count(), FAN_OUT);
        assert_eq!(old.diff(&tree).collect::<Vec<_>>(), [(1234, Some(&1234), Some(&0))]);
    }

    #[test]
    fn removing_all_values_frees_all_nodes() {
        let mut tree = RadixTree::default();
        for index in [3, 300, 70_000] {
            tree.set(index, Some(()));
        }
        let mut cut = tree.clone();
        cut.remove_range(3..70_001);
        assert!(matches!(cut.root, TreeNode::Empty));
        for index in [3, 300, 70_000] {
            tree.set(index, None);
        }
        assert!(matches!(tree.root, TreeNode::Empty));
    }
}
