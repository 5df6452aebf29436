//! An SRV record, and the order in which records are tried.

/// One SRV record of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The record belongs to a service whose name has `-ssl`.
    pub tls: bool,
    /// Without a trailing dot.
    pub host: String,
    pub port: u16,
    pub priority: u16,
    pub weight: u16,
}

impl Record {
    pub fn url(&self) -> String {
        format!("{}://{}:{}", if self.tls { "https" } else { "http" }, self.host, self.port)
    }

    /// A key to sort by, drawn anew at each call: low priorities first, and among equal ones the chance to be first is
    /// proportional to the weight (RFC 2782). Records of weight 0 come last and compare as equal.
    pub fn rank(&self) -> (u16, u64) {
        // Exponentially distributed, with the weight as rate. The bits of positive floats sort like their values.
        let draw = -rand::random_range(f64::MIN_POSITIVE..1.0).ln() / f64::from(self.weight);
        (self.priority, draw.to_bits())
    }
}
