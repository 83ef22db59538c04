//! Checks that values reveal the feature version that reads them.

use bytes::Bytes;
use protocol::annex::LookupResult;
use protocol::cause::Cause;
use protocol::{annex, command, journal, lineage, machine, naming, record};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::features::{ENVELOPES, OLDEST};
use crate::{Certainty, meta};

struct Inner {
    old: bool,
    new: bool,
}

protocol::envelope! { struct Inner { ; 1 @ 8 => old, 2 @ 20 => new } }

#[derive(Serialize, Deserialize)]
enum Derived {
    Old(Vec<Inner>),
    #[serde(serialize_with = "protocol::envelope::unit_since::<20, _>")]
    Unit,
    Field(#[serde(serialize_with = "protocol::envelope::since::<20, _, _>")] u8),
}

enum Outer {
    Old(Derived),
    New,
}

protocol::envelope! { enum Outer {
    0 @ 8 => Old(derived),
    1 @ 20 => New {},
}}

fn nested(new: bool) -> Outer {
    Outer::Old(Derived::Old(vec![Inner { old: true, new }, Inner { old: true, new: false }]))
}

fn is_allowed(value: &Outer, version: u16) -> bool {
    let active = ActiveVersion::default();
    active.raise(version);
    let result = active.check(value);
    result.inspect_err(|error| assert_eq!(error.certainty(), Certainty::Definite)).is_ok()
}

#[test]
fn new_section_or_variant_is_refused_at_any_depth_until_its_version_is_active() {
    for value in
        [Outer::New, nested(true), Outer::Old(Derived::Unit), Outer::Old(Derived::Field(1))]
    {
        assert_eq!([OLDEST, 19, 20].map(|it| is_allowed(&value, it)), [false, false, true]);
        assert!(is_allowed(&nested(false), OLDEST), "an earlier value leaves no trace");
    }
}

#[test]
fn nothing_is_allowed_below_the_window() {
    assert!(!is_allowed(&nested(false), OLDEST - 1));
}

#[test]
fn declaring_a_version_changes_no_bytes() {
    assert_eq!(codec::encode(0, &(Derived::Unit, Derived::Field(7))), [0, 1, 2, 7]);
}

/// Checks the variants of `T` after the first `released`, which version 8 reads.
fn check_variants<T: Serialize + DeserializeOwned>(released: u8) {
    for variant in released..64 {
        // Zeros decode as the smallest value of any type.
        let mut bytes = Bytes::from([&[0, variant][..], &[0; 4096]].concat());
        if let Ok(value) = codec::decode_prefix::<T>(0, &mut bytes) {
            assert!(
                (ENVELOPES + 1..=SUPPORTED).contains(&version_for(&value)),
                "variant {variant} of {} must declare its version; see `envelope::since`",
                std::any::type_name::<T>()
            );
        }
    }
}

#[test]
fn every_new_variant_of_a_replicated_enum_declares_its_version() {
    check_variants::<Cause>(11);
    check_variants::<LookupResult>(6);
    check_variants::<annex::QuarantineRule>(4);
    check_variants::<command::Command>(15);
    check_variants::<command::Outcome>(23);
    check_variants::<command::ReleaseEvidence>(7);
    check_variants::<command::ShardCommand>(4);
    check_variants::<command::Verdict>(2);
    check_variants::<journal::Marker>(3);
    check_variants::<journal::Stop>(2);
    check_variants::<lineage::AttemptOutcome>(4);
    check_variants::<lineage::Handover>(3);
    check_variants::<machine::Directive>(2);
    check_variants::<naming::Qualifier>(7);
    check_variants::<record::OnUnknown>(3);
    check_variants::<record::Record>(2);
    check_variants::<record::Retention>(2);
    check_variants::<record::State>(5);
    check_variants::<meta::AnnexChange>(3);
    check_variants::<meta::Change>(14);
    check_variants::<meta::HealingChange>(5);
    check_variants::<meta::Hold>(3);
    check_variants::<meta::HoldChange>(4);
    check_variants::<meta::LayoutChange>(8);
    check_variants::<meta::MemberAddress>(2);
    check_variants::<meta::MetaCommand>(10);
    check_variants::<meta::SetState>(5);
    check_variants::<meta::Survive>(2);
}
