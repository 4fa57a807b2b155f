//! `mmapctl witness`.

use clap::Subcommand;

use crate::{Common, Failure, Output, program, show};

/// The subcommands of `witness`.
#[derive(Subcommand, Clone, Copy, Debug)]
pub enum Witness {
    /// Test the backup destination, and make it the third voter. It must be on neither machine.
    Enable,
    /// Stop using the backup destination as a voter. Both nodes stay voters.
    Disable,
}

impl Witness {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        match self {
            Self::Enable => {
                let (members, is_tolerant) = client.enable_witness().await?;
                if !is_tolerant {
                    return Err(Failure::other(format!(
                        "the witness is enabled, but the cluster tolerates no failure yet; `{} \
                         health` says why",
                        program()
                    )));
                }
                show::either(common.output, &members, || {
                    "the witness is enabled; the cluster tolerates 1 voter failure".into()
                })
            }
            Self::Disable => {
                let members = client.disable_witness().await?;
                if common.output == Output::Json {
                    return show::json(&members);
                }
                let is_pair = matches!(&members.members[..], [a, b] if a.voter && b.voter);
                let risk = if is_pair { "; the cluster stops if either node fails" } else { "" };
                show::line(&format!("the witness is disabled{risk}"))
            }
        }
    }
}
