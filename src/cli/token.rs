//! `mmapd token`: creates a token, and shows what to write into which file.

use std::sync::Arc;

use super::output::{print, print_warnings};
use crate::exit::Fatal;
use credentials::auth::{Hash, new_token, read_name, read_owner};

/// What the token is for.
#[derive(Debug, clap::Args)]
pub(super) struct TokenArgs {
    /// The name of the token, for the audit log
    #[arg(long, default_value = "NAME", value_parser = read_name)]
    name: Arc<str>,
    /// A role that the token gets; repeat it for more roles
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// The owner of leases created with this token; several tokens may share an owner
    #[arg(long, value_name = "NAME", value_parser = read_owner)]
    owner: Option<Arc<str>>,
    /// Make a secret for nodes instead, for the file auth.peer_secret
    #[arg(long, conflicts_with_all = ["name", "roles", "owner"])]
    peer: bool,
}

/// Prints a new token. It is stored nowhere else.
pub(super) fn token(args: &TokenArgs) -> Result<(), Fatal> {
    let failed = |error| Fatal::failure(format!("cannot get random bytes: {error}"));
    let token = new_token().map_err(failed)?;
    if args.peer {
        return print(&format!("{token}\n"));
    }
    if args.roles.is_empty() {
        print_warnings(&["the token has no role; replace ROLE in its entry, or use --role".into()]);
    }
    let roles = if args.roles.is_empty() { vec!["ROLE".to_owned()] } else { args.roles.clone() };
    let mut entry = toml::Table::from_iter([
        ("name".to_owned(), (&*args.name).into()),
        ("sha256".to_owned(), Hash::of(token.as_bytes()).to_string().into()),
        ("roles".to_owned(), roles.into()),
    ]);
    entry.extend(args.owner.as_deref().map(|owner| ("owner".to_owned(), owner.into())));
    print(&format!(
        "# Give this to {name}; it is shown once:\n{token}\n\n\
         # Add this to the file that auth.tokens names, and send SIGHUP:\n[[tokens]]\n{entry}\n\
         # Roles look like this; verbs are read, write, lease, lock, observe, operate, backup:\n\
         # [[roles]]\n# name = {role:?}\n\
         # rights = [{{ verbs = [\"read\", \"write\"], prefix = \"app/\" }}, {{ verbs = [\"lease\"] }}]\n",
        name = args.name,
        role = args.roles.first().map_or("ROLE", String::as_str),
    ))
}
