//! `mmapctl bootstrap`: bootstraps a cluster while some initial members are absent.

use clap::Args;

use super::{Common, Failure, show};

/// Bootstrap a cluster without waiting for absent nodes.
#[derive(Args, Debug)]
pub struct Bootstrap {
    /// The ID of an absent node, which joins when it starts; repeat the option or use commas for
    /// several.
    #[arg(long, value_name = "ID", required = true, value_delimiter = ',')]
    without: Vec<u64>,
}

impl Bootstrap {
    /// Sends the request. The responding node informs the others.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let left = common.client()?.found_without(&self.without).await?;
        show::either(common.output, &left, || {
            let ids: Vec<String> = left.iter().map(u64::to_string).collect();
            format!("the cluster is bootstrapped without {}", ids.join(", "))
        })
    }
}
