//! Revokes the old cluster's witness, so that a node that this machine cannot reach stops leading alone.

use crate::cli::output::{print, print_warnings};
use crate::exit::Fatal;
use crate::server::managed::block_on;
use archive::recovery::{Plan, READ_VALIDITY};

/// The old cluster's witness. `recovered` is the one in the recovered membership.
pub(super) fn id(plan: &Plan<'_>, recovered: Option<u64>) -> Option<u64> {
    // The result of a restore has a new membership.
    recovered.or_else(|| plan.original.as_ref()?.latest_witness())
}

/// Returns once no node serves alone any more, or warns that one may. `is_replica`: the archive is a
/// copy that the nodes do not read.
pub(super) fn revoke(plan: &Plan<'_>, id: u64, is_replica: bool) -> Result<(), Fatal> {
    let revoked = match plan.watched_archive() {
        None => Err("this recovery does not use the archive".into()),
        // The record would take the name of one that is still to be copied.
        Some(_) if is_replica => Err("the archive is a replica".into()),
        Some(found) => found.revoke_witness(id),
    };
    match revoked {
        Ok(false) => {}
        Ok(true) => {
            print(&format!(
                "The witness is revoked. Waiting {} s, because a node that led alone may serve reads \
                 until then.\n",
                READ_VALIDITY.as_secs()
            ))?;
            block_on(async {
                tokio::time::sleep(READ_VALIDITY).await;
                Ok(())
            })?;
        }
        Err(why) => print_warnings(&[format!(
            "cannot revoke the witness: {why}. A node of the old cluster may still serve alone, so \
             make sure that both are stopped"
        )]),
    }
    Ok(())
}
