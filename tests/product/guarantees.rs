//! The README's guarantees. Its test command runs these tests, which need only Rust.
//!
//! | Guarantee | Modules |
//! |---|---|
//! | At most one execution per key | `concurrent_claims`, `partitions` |
//! | Durable before acknowledged | `durability`, `crashes` |
//! | Fails closed | `leases` |
//! | Tenants never share keys, nor do users | `scope`, `users` |
//! | Every error says whether the request may have run | `errors` |
//! | Under `resume`, each step takes effect at most once | `resume::guarantees`, for the server's part |

mod concurrent_claims;
mod crashes;
mod durability;
mod errors;
mod leases;
mod load;
mod partitions;
mod scope;
mod users;
