//! Grows the nodes' volume claims, which a StatefulSet never changes.

use bytesize::ByteSize;
use http::Method;
use serde_json::json;

use super::kubernetes::ResourcePath;
use super::{Hook, Obstacle, Phase};

/// Raises every smaller claim to the release's size. In the first phase, only checks that
/// Kubernetes would allow it.
pub(super) async fn grow(hook: &Hook<'_>) -> Result<(), Obstacle> {
    let (release, is_check) = (&hook.release, hook.phase == Phase::Before);
    let wanted = bytes(&release.storage)
        .ok_or_else(|| Obstacle::Refusal(format!("{:?} is not a size", release.storage)))?;
    for ordinal in 0..release.nodes.len() {
        let name = format!("persistentvolumeclaims/data-{}", release.pod_name(ordinal));
        let claim = hook.kubernetes.get(&ResourcePath::core(name.clone())).await?;
        let claim = claim.unwrap_or_default();
        let size = claim["spec"]["resources"]["requests"]["storage"].as_str();
        if size.is_some_and(|size| bytes(size).is_none_or(|size| size >= wanted)) {
            continue;
        }
        match (claim["status"]["phase"] == "Bound", is_check) {
            (true, _) => {}
            (false, true) => continue,
            (false, false) => return Err(Obstacle::Wait(format!("{name} is not bound"))),
        }
        let path = ResourcePath::core(if is_check { format!("{name}?dryRun=All") } else { name });
        let patch =
            json!({ "spec": { "resources": { "requests": { "storage": release.storage } } } });
        hook.kubernetes.change(Method::PATCH, &path, patch).await?;
        if !is_check {
            println!("{} now requests {}", path.1, release.storage);
        }
    }
    Ok(())
}

/// Parses a Kubernetes quantity. The API server writes a fractional one in thousandths.
fn bytes(quantity: &str) -> Option<u64> {
    match quantity.strip_suffix('m') {
        Some(thousandths) => thousandths.parse::<u64>().ok().map(|it| it.div_ceil(1000)),
        None => quantity.parse().ok().map(|size: ByteSize| size.as_u64()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_compare_across_units() {
        assert_eq!(bytes("1.5Gi"), bytes("1536Mi"));
        assert_eq!(bytes("20G"), bytes("20000000000"));
        assert_eq!(bytes("1181116006400m"), Some(1_181_116_007));
        assert_eq!(bytes("1Ti"), Some(1 << 40));
    }
}
