//! The value of `cluster.recover`: `ID:TERM`, or `ID@POINT` for an earlier point.

use std::str::FromStr;

use raft::types::ClusterId;

const FORMS: &str = "use CLUSTER_ID:TERM, as /readyz prints it, or CLUSTER_ID@POINT with a \
                     revision or a time such as 2026-12-26T14:05:00Z";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recover {
    pub cluster: ClusterId,
    pub point: RecoverPoint,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoverPoint {
    /// Everything that survived, unless the cluster has committed an entry after this term.
    Latest {
        term: u64,
    },
    Revision(u64),
    /// Milliseconds since 1970.
    Time(u64),
}

impl FromStr for Recover {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (head, point) = split(text, '@');
        let (id, term) = split(head, ':');
        let cluster = id.parse().map_err(|_| FORMS)?;
        let term = term.map(str::parse).transpose().map_err(|_| FORMS)?;
        let point = match point {
            Some(point) => parse_point(point)?,
            None => RecoverPoint::Latest { term: term.ok_or(FORMS)? },
        };
        Ok(Self { cluster, point })
    }
}

fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text.trim(), None), |(a, b)| (a.trim(), Some(b.trim())))
}

fn parse_point(text: &str) -> Result<RecoverPoint, String> {
    if let Ok(revision) = text.parse() {
        return Ok(RecoverPoint::Revision(revision));
    }
    // An age or a time of day would mean another point on each node, and at each start.
    let has_date = text.split_once('-').is_some_and(|(year, _)| year.parse::<u16>().is_ok());
    if has_date {
        api::moment::parse_zoned(text).map(RecoverPoint::Time)
    } else {
        Err(FORMS.into())
    }
}

impl crate::Cluster {
    /// The meaning of `recover`, if it is set.
    #[must_use]
    pub fn recovery(&self) -> Option<Recover> {
        self.recover.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_names_a_term_or_a_fixed_point() {
        let point =
            |rest: &str| format!(" {:032X}{rest}", 0xab).parse().map(|it: Recover| it.point);
        assert_eq!(point(":7\n"), Ok(RecoverPoint::Latest { term: 7 }));
        assert_eq!(point(":7@12"), Ok(RecoverPoint::Revision(12)));
        assert_eq!(point("@2026-01-01T01:00:00+01:00"), Ok(RecoverPoint::Time(1_767_225_600_000)));
        for rest in ["", ":", "0:7", ":x@1", "@", "@5m", "@14:05Z", "@2026-01-01T01:00:00"] {
            assert!(point(rest).is_err(), "{rest}");
        }
    }
}
