//! The shard counts and homes that the property test draws.

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

const HOMES: [&str; 2] = ["east", "west"];

/// The tenants of API keys, applications, JWTs, the proxy, passthrough, forward auth and guests.
const TENANTS: [&str; 12] = [
    "a",
    "b",
    "c",
    "app",
    "backend",
    "d",
    "e",
    "org-Alice",
    "org-Carol",
    "users",
    "guests",
    "visitors",
];

/// Where records are stored. The default is a new cluster without homes.
#[derive(Clone, Debug, Default)]
pub(super) struct Layout {
    /// The shard count of each of [`HOMES`], or 0 if it does not exist.
    homes: [u16; HOMES.len()],
    /// The home of each of [`TENANTS`], while that exists.
    tenants: [Option<usize>; TENANTS.len()],
    /// The requests that change shard counts before the policy is applied.
    pub(super) reshards: Vec<Value>,
}

impl Layout {
    /// May reshard, add, remove and resize homes, and move tenants, all at once.
    pub(super) fn changed(&self, random: &mut StdRng) -> Self {
        let mut next = Self { reshards: Vec::new(), ..self.clone() };
        if random.random_ratio(1, 3) {
            next.reshards.push(json!({ "shards": random.random_range(1..4) }));
        }
        for (name, shards) in HOMES.iter().zip(&mut next.homes) {
            let existed = *shards > 0;
            if random.random_bool(0.5) {
                *shards = random.random_range(0..3);
                // The command and the policy can both resize a home.
                if existed && *shards > 0 && random.random() {
                    next.reshards.push(json!({ "shards": shards, "home": name }));
                }
            }
        }
        for home in &mut next.tenants {
            if random.random_ratio(1, 3) {
                *home = random.random_ratio(3, 4).then(|| random.random_range(0..HOMES.len()));
            }
        }
        next
    }

    /// Adds the homes to a policy.
    pub(super) fn render(&self, mut policy: String) -> String {
        for (tenant, home) in TENANTS.iter().zip(self.tenants) {
            let Some(home) = home.filter(|home| self.homes[*home] > 0) else { continue };
            let table = format!("[[tenant]]\nname = '{tenant}'\n");
            if !policy.contains(&table) {
                policy += &table;
            }
            policy = policy.replace(&table, &format!("{table}home = '{}'\n", HOMES[home]));
        }
        let homes = HOMES.iter().zip(self.homes).filter(|(_, shards)| *shards > 0);
        let homes = homes.map(|(name, shards)| {
            format!("{{ name = '{name}', shards = {shards}, prefer = 'eu-west' }}")
        });
        format!("homes = [{}]\n{policy}", Vec::from_iter(homes).join(", "))
    }
}
