//! Query parameters. A struct of them reads itself from a query and describes itself.

use std::borrow::Cow;
use std::fmt::Display;
use std::time::Duration;

use axum::http::Uri;
use bytes::Bytes;
use utoipa::PartialSchema as _;
use utoipa::openapi::Required;
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};

use super::extract::{name_parameter, percent_decode};
use crate::request::schemas;
use api::parse_duration;
use replica::node::Consistency;
use service::reads::ReadOptions;
use service::{ApiError, RequestContext};

/// The largest number in a query: that of OpenAPI's `int64`.
pub const NUMBER_MAX: u64 = i64::MAX.unsigned_abs();

/// The parameters that a route knows, or some of them.
pub trait Parameters: Sized {
    /// Whether the parameter with this name may be repeated. `None`: there is none.
    fn may_repeat(name: &str) -> Option<bool>;
    fn names() -> Vec<&'static str>;
    fn of(query: &Query<'_>) -> Result<Self, ApiError>;
}

/// A route without parameters.
impl Parameters for () {
    #[inline]
    fn may_repeat(_: &str) -> Option<bool> {
        None
    }

    fn names() -> Vec<&'static str> {
        Vec::new()
    }

    fn of(_: &Query<'_>) -> Result<Self, ApiError> {
        Ok(())
    }
}

impl<A: Parameters, B: Parameters> Parameters for (A, B) {
    fn may_repeat(name: &str) -> Option<bool> {
        A::may_repeat(name).or_else(|| B::may_repeat(name))
    }

    fn names() -> Vec<&'static str> {
        [A::names(), B::names()].concat()
    }

    fn of(query: &Query<'_>) -> Result<Self, ApiError> {
        Ok((A::of(query)?, B::of(query)?))
    }
}

/// Reads the parameters of a request. Each is known, and given once unless it may be repeated.
pub fn query<P: Parameters>(uri: &Uri) -> Result<P, ApiError> {
    P::of(&Query::parse::<P>(uri)?)
}

/// The type of a parameter.
pub trait FromQuery: Sized {
    const MAY_REPEAT: bool = false;

    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError>;
}

/// The type of an optional parameter of one API. That API cannot implement [`FromQuery`] for an
/// `Option` itself.
pub trait OptionalParameter: Sized {
    fn of(query: &Query<'_>, name: &str) -> Result<Option<Self>, ApiError>;
}

impl<T: OptionalParameter> FromQuery for Option<T> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        T::of(query, name)
    }
}

/// Declares parameters. The comment of a field is its description. A type that is not one of JSON
/// needs `#[param(value_type = ...)]`.
#[macro_export]
macro_rules! parameters {
    ($(#[$about:meta])* $name:ident { $($(#[$of:meta])* $field:ident: $kind:ty,)+ }) => {
        $(#[$about])*
        #[derive(Clone, Debug, Default, utoipa::IntoParams)]
        #[into_params(parameter_in = Query)]
        #[allow(unreachable_pub, reason = "some parameters are shared between crates")]
        pub struct $name {
            $($(#[$of])* pub $field: $kind,)+
        }

        impl $crate::request::parameters::Parameters for $name {
            fn may_repeat(name: &str) -> Option<bool> {
                use $crate::request::parameters::FromQuery;
                match name {
                    $(stringify!($field) => Some(<$kind as FromQuery>::MAY_REPEAT),)+
                    _ => None,
                }
            }

            fn names() -> Vec<&'static str> {
                vec![$(stringify!($field)),+]
            }

            fn of(
                query: &$crate::request::parameters::Query<'_>,
            ) -> Result<Self, ::service::ApiError> {
                use $crate::request::parameters::FromQuery;
                Ok(Self { $($field: FromQuery::of(query, stringify!($field))?,)+ })
            }
        }
    };
}
pub use parameters;

/// The query of a request, decoded.
#[derive(Debug)]
pub struct Query<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, [u8]>)>,
}

impl<'a> Query<'a> {
    fn parse<P: Parameters>(uri: &'a Uri) -> Result<Self, ApiError> {
        let mut pairs = Vec::new();
        let Some(query) = uri.query() else { return Ok(Self { pairs }) };
        let name_parameter = name_parameter(uri);
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name: Cow<'_, str> = match percent_decode(name, true)? {
                Cow::Borrowed(_) => name.into(),
                Cow::Owned(name) => String::from_utf8_lossy(&name).into_owned().into(),
            };
            let is_name = name_parameter == Some(&name);
            let Some(may_repeat) = P::may_repeat(&name).or(is_name.then_some(false)) else {
                let known = P::names();
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                return Err(ApiError::BadRequest(format!(
                    "unknown query parameter {name:?}; this route accepts: {known}"
                )));
            };
            if !may_repeat && pairs.iter().any(|(other, _)| *other == name) {
                return Err(ApiError::BadRequest(format!(
                    "query parameter {name:?} is given twice"
                )));
            }
            pairs.push((name, percent_decode(value, true)?));
        }
        Ok(Self { pairs })
    }

    fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.pairs.iter().find(|(other, _)| other == name).map(|(_, value)| &**value)
    }

    fn text(&self, name: &str) -> Result<Option<&str>, ApiError> {
        let wrong = |_| ApiError::BadRequest(format!("query parameter {name:?} is not UTF-8"));
        self.bytes(name).map(|value| std::str::from_utf8(value).map_err(wrong)).transpose()
    }

    fn parsed<T>(
        &self,
        name: &str,
        what: impl Display,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, ApiError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        parse(text).map(Some).ok_or_else(|| {
            ApiError::BadRequest(format!("query parameter {name:?} must be {what}, not {text:?}"))
        })
    }
}

/// Any bytes.
impl FromQuery for Option<Bytes> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        Ok(query.bytes(name).map(Bytes::copy_from_slice))
    }
}

/// Any bytes. The parameter may be repeated.
impl FromQuery for Vec<Bytes> {
    const MAY_REPEAT: bool = true;

    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        let given = query.pairs.iter().filter(|(other, _)| other == name);
        Ok(given.map(|(_, value)| Bytes::copy_from_slice(value)).collect())
    }
}

impl FromQuery for Option<String> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        Ok(query.text(name)?.map(str::to_owned))
    }
}

/// `true`, `false`, or given without a value, which means true.
impl FromQuery for Option<bool> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        // Python's libraries write `True`.
        query.parsed(name, "true or false", |text| match text.to_ascii_lowercase().as_str() {
            "false" | "0" => Some(false),
            "true" | "1" | "" => Some(true),
            _ => None,
        })
    }
}

/// A whole number, up to [`NUMBER_MAX`].
impl FromQuery for Option<u64> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        let what = format_args!("an integer up to {NUMBER_MAX}");
        query.parsed(name, what, |text| text.parse().ok().filter(|number| *number <= NUMBER_MAX))
    }
}

impl FromQuery for Option<Duration> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        query.parsed(name, "a duration such as 500ms or 5s", parse_duration)
    }
}

impl FromQuery for Option<Consistency> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        query.parsed(name, "linearizable or stale", |text| {
            match text.to_ascii_lowercase().as_str() {
                "linearizable" => Some(Consistency::Linearizable),
                "stale" => Some(Consistency::Stale),
                "lease" => Some(Consistency::Lease),
                _ => None,
            }
        })
    }
}

/// The name at the end of a path.
pub fn name_in_path(name: &str, about: &str, example: &str) -> Parameter {
    let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Path);
    let parameter = parameter.required(Required::True).description(Some(about));
    parameter.schema(Some(String::schema())).example(Some(example.into())).build()
}

parameters! {
    /// For requests that wait for other nodes.
    Waiting {
        /// how long the server may take, such as `5s`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
    }
}

parameters! {
    /// For requests that the leader executes.
    Forwarding {
        /// how long the server may take, such as `5s`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
        /// redirect to the leader (307) instead of forwarding the request, unless it has a token or an `Origin`
        redirect: Option<bool>,
    }
}

parameters! {
    /// For requests that this node answers from its own state.
    Reading {
        /// `linearizable` (default), `lease` or `stale`
        #[param(inline, value_type = Option<schemas::ConsistencyText>)]
        consistency: Option<Consistency>,
        /// wait until this replica has applied this revision
        min_revision: Option<u64>,
        /// how long the server may take, such as `5s`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
        /// redirect to the leader (307) instead of reading on this node, unless the request has a token
        redirect: Option<bool>,
    }
}

impl Reading {
    #[inline]
    pub fn options(&self, context: &RequestContext) -> Result<ReadOptions, ApiError> {
        Ok(ReadOptions {
            consistency: self.consistency.unwrap_or_default(),
            min_revision: self.min_revision,
            timeout: context.timeout(self.timeout)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    parameters! {
        Example {
            /// a number
            a: Option<u64>,
            /// bytes
            #[param(value_type = Option<String>)]
            b: Option<Bytes>,
            /// a flag
            c: Option<bool>,
            /// repeated
            #[param(value_type = Vec<String>)]
            d: Vec<Bytes>,
        }
    }

    fn parse(text: &str) -> Result<Example, ApiError> {
        query(&text.parse().unwrap())
    }

    #[test]
    fn parameters_are_known_and_given_once_unless_they_may_be_repeated() {
        let read = parse("/x?a=1&b=%ff&c&d=2&d=%33").unwrap();
        assert_eq!((read.a, read.c), (Some(1), Some(true)));
        assert_eq!(
            (read.b.as_deref(), read.d),
            (Some(&b"\xff"[..]), vec![Bytes::from("2"), "3".into()])
        );
        for bad in ["/x?e=1", "/x?a=1&a=2", "/x?a=%", "/x?a=x", "/x?a=%ff", "/x?c=maybe"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
