//! Decides when the cluster stores or clears the requirement that clients authenticate.

use serde::{Deserialize, Serialize};

use super::AuthStore;
use super::store::ClientAuth;

/// What one member's settings say about client authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Requirement {
    Unspecified,
    /// `auth.required`, or a setting that implies it.
    Required,
    /// `auth.optional`
    Optional,
}

impl Requirement {
    /// The value that [`super::Accounts::required`] gets if the members have these settings. All
    /// must agree, so a mistake on one node changes nothing. `None` is a member that did not respond.
    pub fn agreed(members: impl IntoIterator<Item = Option<Self>>) -> Option<bool> {
        let common = members.into_iter().reduce(|all, next| all.filter(|_| all == next))??;
        (common != Self::Unspecified).then_some(common == Self::Required)
    }
}

impl AuthStore {
    #[must_use]
    pub fn requirement(&self) -> Requirement {
        match self.clients {
            ClientAuth::Unspecified => Requirement::Unspecified,
            ClientAuth::Optional => Requirement::Optional,
            ClientAuth::Required | ClientAuth::File(_) => Requirement::Required,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Requirement::{self, Optional, Required, Unspecified};

    #[test]
    fn one_member_that_differs_or_is_unreachable_prevents_a_change() {
        let choices = [None, Some(Unspecified), Some(Required), Some(Optional)];
        for number in 0..64 {
            let members = [0, 2, 4].map(|shift| choices[(number >> shift) % 4]);
            let outcomes = [([Some(Required); 3], true), ([Some(Optional); 3], false)];
            let expected = outcomes.iter().find(|(all, _)| *all == members).map(|(_, it)| *it);
            assert_eq!(Requirement::agreed(members), expected, "{members:?}");
        }
    }
}
