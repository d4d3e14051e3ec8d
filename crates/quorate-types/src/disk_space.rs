//! How full a disk is.

/// The size of a file system, or of the share of it that a node may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes that this process can still write.
    pub available_bytes: u64,
    /// The capacity in bytes.
    pub total_bytes: u64,
}

impl DiskSpace {
    /// A share of `total_bytes` on a larger disk, of which `used_bytes` are taken.
    pub fn of_share(total_bytes: u64, used_bytes: u64) -> DiskSpace {
        DiskSpace { available_bytes: total_bytes.saturating_sub(used_bytes), total_bytes }
    }

    /// The bytes that a broker keeps free for its metadata, and for trims and deletions: 2 % of the
    /// capacity, but at most 1 GiB.
    pub fn min_available_bytes(self) -> u64 {
        (self.total_bytes / 50).min(1 << 30)
    }

    /// Whether less than [the minimum](Self::min_available_bytes) is free. A broker stores no
    /// entries in such a directory.
    pub fn is_out_of_space(self) -> bool {
        self.available_bytes < self.min_available_bytes()
    }

    /// The used part of the capacity in percent, rounded up as `df` does.
    ///
    /// ```
    /// assert_eq!(quorate_types::DiskSpace::of_share(1000, 771).used_percent(), 78);
    /// ```
    pub fn used_percent(self) -> u32 {
        let used = u128::from(self.total_bytes.saturating_sub(self.available_bytes));
        (used * 100).div_ceil(self.total_bytes.max(1).into()) as u32
    }
}
