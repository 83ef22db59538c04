//! Reads `homes` and validates it against the cluster.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use cluster::meta::{Home, Survive};
use cluster::placement::SLOTS;

use crate::config::Policy;
use crate::config::operation::lint;
use crate::config::syntax::diagnostic::{ConfigError, Diagnostic, Severity};
use crate::config::syntax::section::Section;

/// A set of shards reserved for the tenants assigned to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomeSettings {
    /// Its name.
    pub name: String,
    /// How many shards it gets when it is added, or when this number changes.
    pub shards: u16,
    /// The preferred region for shard leaders.
    pub prefer: String,
    /// The failure that its replicas are placed to survive.
    pub(crate) survive: Survive,
}

/// Where the replicas of a home are.
#[derive(Clone, Debug)]
pub(crate) struct HomePlacement {
    pub(crate) home: String,
    pub(crate) prefer: String,
    pub(crate) survive: Survive,
}

/// Reads `homes`, which defaults to empty.
pub(crate) fn read(section: &Section<'_>) -> Option<Vec<HomeSettings>> {
    let Some(tables) = section.tables("homes", "home", None) else {
        return (!section.has("homes")).then(Vec::new);
    };
    let mut names = HashSet::new();
    let mut homes = Vec::with_capacity(tables.len());
    for mut table in tables {
        let name = super::name(&table);
        if let Some(name) = &name {
            table.label = format!("home \"{}\"", name.value);
            super::unique(&table, &mut names, name, "homes");
        }
        let shards = table.require("shards", table.number("shards", 1..=u64::from(SLOTS) - 1));
        let prefer = table.require("prefer", table.text("prefer"));
        if prefer.as_ref().is_some_and(|region| !lint::is_name(region.value)) {
            table.wrong_value("prefer", &lint::name_rule());
        }
        let survive =
            table.choice("survive", &[("region", Survive::Region), ("zone", Survive::Zone)]);
        let survive = table.effective("survive", survive, Survive::Region);
        table.finish();
        let read = name.zip(shards).zip(prefer).zip(survive);
        homes.push(read.map(|(((name, shards), prefer), survive)| HomeSettings {
            name: name.value.to_owned(),
            shards: shards.value as u16,
            prefer: prefer.value.to_owned(),
            survive: survive.value,
        }));
    }
    let homes: Vec<HomeSettings> = homes.into_iter().collect::<Option<_>>()?;
    let at_home = shard_count(&homes);
    if at_home >= u32::from(SLOTS) {
        let message = format!(
            "\"homes\" have {at_home} shards of the cluster's {SLOTS}: at least one must be left \
             for tenants without a home"
        );
        section.findings.error(&section.place("homes"), "home-shards", message);
    }
    Some(homes)
}

fn shard_count(homes: &[HomeSettings]) -> u32 {
    homes.iter().map(|home| u32::from(home.shards)).sum()
}

impl Policy {
    pub(crate) fn home_placements(&self) -> Vec<HomePlacement> {
        let placement = |HomeSettings { name, prefer, survive, .. }: &HomeSettings| HomePlacement {
            home: name.clone(),
            prefer: prefer.clone(),
            survive: *survive,
        };
        self.homes.iter().map(placement).collect()
    }

    /// Replaces `prefer` and `survive` of the homes that `placements` name.
    pub(crate) fn place_homes(&mut self, placements: &[HomePlacement]) {
        for home in &mut self.homes {
            let Some(new) = placements.iter().find(|it| it.home == home.name) else { continue };
            home.prefer.clone_from(&new.prefer);
            home.survive = new.survive;
        }
    }

    /// Assigns consecutive shard ranges to the homes of a new cluster.
    pub(crate) fn first_homes(&self) -> Vec<Home> {
        let mut first_shard = 0;
        let place = |home: &HomeSettings| {
            let placed = Home {
                name: home.name.clone(),
                first_shard,
                shards: home.shards,
                prefer: home.prefer.clone(),
            };
            first_shard += home.shards;
            placed
        };
        self.homes.iter().map(place).collect()
    }

    /// Validates the homes against a new cluster's shard count and regions, and returns warnings.
    /// Homes that do not fit into that count get additional shards.
    ///
    /// # Errors
    ///
    /// If the cluster would then have too many shards.
    pub(crate) fn fits<'a>(
        &self,
        file: &Path,
        shards: u16,
        regions: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<Diagnostic>, ConfigError> {
        let (at_home, shards) = (shard_count(&self.homes), u32::from(shards));
        if at_home >= shards && at_home + shards > u32::from(SLOTS) {
            let message = format!(
                "\"homes\" have {at_home} shards and cluster.shards is {shards}, but a cluster has \
                 at most {SLOTS}; lower one of them"
            );
            return Err(Diagnostic::of_file(file, "home-shards", message).into());
        }
        Ok(self.unknown_regions(file, regions))
    }

    /// Validates the homes against those of a backend that cannot add shards.
    ///
    /// # Errors
    ///
    /// If anything other than a preferred region differs.
    pub(crate) fn keeps_homes(&self, file: &Path, there: &[Home]) -> Result<(), ConfigError> {
        let wanted: BTreeMap<_, _> =
            self.homes.iter().map(|home| (home.name.as_str(), home.shards)).collect();
        let fixed: BTreeMap<_, _> =
            there.iter().map(|home| (home.name.as_str(), home.shards)).collect();
        if wanted == fixed {
            return Ok(());
        }
        let listed = |homes: BTreeMap<&str, u16>| {
            let homes = homes.iter().map(|(name, shards)| format!("\"{name}\" of {shards} shards"));
            let homes = homes.collect::<Vec<_>>().join(", ");
            if homes.is_empty() { "none".to_owned() } else { homes }
        };
        let (fixed, wanted) = (listed(fixed), listed(wanted));
        let message = format!(
            "this backend cannot change \"homes\": it has {fixed}, and the policy {wanted}; \
             only \"prefer\" may change"
        );
        Err(Diagnostic::of_file(file, "homes-are-fixed", message).into())
    }

    /// Warns about preferred regions that have no nodes.
    pub(crate) fn unknown_regions<'a>(
        &self,
        file: &Path,
        regions: impl IntoIterator<Item = &'a str>,
    ) -> Vec<Diagnostic> {
        let regions: HashSet<&str> = regions.into_iter().collect();
        let unknown = self.homes.iter().filter(|home| !regions.contains(home.prefer.as_str()));
        let warning = |home: &HomeSettings| {
            let message = format!(
                "home \"{}\" prefers the region \"{}\", which has no nodes",
                home.name, home.prefer
            );
            let finding = Diagnostic::of_file(file, "unknown-region", message);
            Diagnostic { severity: Severity::Warning, ..finding }
        };
        unknown.map(warning).collect()
    }
}
