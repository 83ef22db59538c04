//! Key generation and selection.

const TENANTS: u64 = 100;
const ZIPF_EXPONENT: f64 = 0.99;

/// An idempotency key, scoped to a tenant and an operation.
pub struct Key {
    pub tenant: String,
    pub operation: &'static str,
    pub id: String,
    /// Consecutive within a sequence, from a random start.
    pub number: u64,
}

impl Key {
    /// The key as one string, for key-value stores.
    pub fn path(&self) -> String {
        format!("{}/{}/{}", self.tenant, self.operation, self.id)
    }
}

/// A sequence of unused keys. A clone yields the same sequence.
#[derive(Clone)]
pub struct NewKeys {
    prefix: u64,
    count: u64,
}

impl NewKeys {
    pub fn new() -> Self {
        Self { prefix: fastrand::u64(..1 << 48), count: 0 }
    }

    pub fn next(&mut self) -> Key {
        self.count += 1;
        Key {
            tenant: format!("tenant-{}", self.count % TENANTS),
            operation: "charge",
            id: format!("{:012x}-{}", self.prefix, self.count),
            number: self.prefix + self.count,
        }
    }
}

/// Completed keys. The default selects them uniformly.
#[derive(Default)]
pub struct Catalog {
    exponent: f64,
    keys: Vec<Key>,
    cumulative_weights: Vec<f64>,
    total_weight: f64,
}

impl Catalog {
    /// A catalog that selects keys with a Zipf distribution.
    pub fn zipf() -> Self {
        Self { exponent: ZIPF_EXPONENT, ..Self::default() }
    }

    pub fn push(&mut self, key: Key) {
        self.keys.push(key);
        self.total_weight += (self.keys.len() as f64).powf(-self.exponent);
        self.cumulative_weights.push(self.total_weight);
    }

    pub fn pick(&self) -> Option<&Key> {
        let point = fastrand::f64() * self.total_weight;
        self.keys.get(self.cumulative_weights.partition_point(|weight| *weight < point))
    }
}
