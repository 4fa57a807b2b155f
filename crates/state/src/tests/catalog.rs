use super::*;

#[test]
fn a_table_changes_only_at_the_expected_version() {
    let mut machine = Machine::with_rules(RULES);
    let change = |version, name: &'static str, row: Option<&'static str>| Command::Catalog {
        table: Table::Accounts,
        version,
        changes: vec![(name.into(), row.map(Bytes::from))],
    };
    let Applied::Cataloged { version } = machine.run(change(0, "a", Some("1"))) else { panic!() };
    let conflict = Applied::ConditionFailed { current: Some(version) };
    assert_eq!(machine.run(change(0, "b", Some("2"))), conflict);
    let rows = [("a".into(), "1".into())].into();
    assert_eq!(machine.view().catalog(Table::Accounts).unwrap(), Catalog { version, rows });
    assert_eq!(machine.view().catalog(Table::Enrollment).unwrap(), Catalog::default());
    machine.run(change(version, "a", None));
    assert!(machine.view().catalog(Table::Accounts).unwrap().rows.is_empty());
    assert!(machine.view().catalog_version(Table::Accounts).unwrap() > version);
    assert_eq!(machine.view().revision(), 0, "no key has changed");
}
