//! Removes from a node's advice whatever is not safe to copy.
//!
//! Nodes of 0.10.0 send lines that rest on traffic, and commands that forget keys unseen. The CLI
//! cannot tell which release has answered, so it trusts none.

use crate::api::responses::AdviceView;
use crate::config::Policy;
use crate::service::advice::CHOOSE_ROWS;
use crate::service::advice::timeouts::Raise;

/// Returns how many entries have lost their lines or their commands. `policy` is the active one,
/// and may be `None` if no entry has lines.
pub(super) fn screen(advice: &mut [AdviceView], policy: Option<&Policy>) -> usize {
    let mut withheld = 0;
    for AdviceView { entry, .. } in advice {
        let offered = (entry.lines.is_some(), entry.commands.is_some());
        let raise =
            entry.lines.take().zip(policy).and_then(|(lines, policy)| Raise::parse(&lines, policy));
        entry.lines = raise.map(|raise| raise.to_string());
        entry.commands.take_if(|commands| !commands.contains(CHOOSE_ROWS));
        withheld += usize::from(offered != (entry.lines.is_some(), entry.commands.is_some()));
    }
    withheld
}
