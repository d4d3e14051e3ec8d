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
