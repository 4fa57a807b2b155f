//! The versions of the rules for JWT login.

/// How JWTs are matched with issuers and bindings. The cluster's feature version decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum JwtRules {
    /// Up to version 8: each `iss` has one issuer, each token one binding, and lists never match.
    #[default]
    Exclusive,
    /// A token has the roles of all bindings that it matches.
    Additive,
    /// From version 10: in addition, an issuer takes only the tokens for which it has a binding.
    BoundIssuer,
}
