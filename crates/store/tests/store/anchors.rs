//! Paths that change under an anchored disk.

use std::fs;
use std::path::PathBuf;

use store::Disk;
use store::disk::marker::{read_marker, write_marker};
use store::disk::{FileKind, LinuxDisk};
use store::inspect::readonly::ReadOnlyDisk;
use tempfile::TempDir;

fn anchored() -> (TempDir, PathBuf, LinuxDisk) {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    fs::create_dir_all(data.join("log")).unwrap();
    let disk = LinuxDisk::anchored(None, &[&data, &data.join("log")]).unwrap();
    (root, data, disk)
}

#[test]
fn operations_reach_the_anchored_directory_after_its_path_has_changed() {
    for changed in ["data", "data/log"] {
        let (root, _, disk) = anchored();
        let dir = root.path().join(changed);
        let aside = root.path().join("aside");
        fs::rename(&dir, &aside).unwrap();
        fs::create_dir(&dir).unwrap();
        assert_eq!(disk.displaced().as_ref(), Some(&dir));

        write_marker(&disk, &dir.join("quarantine/a"), b"a").unwrap();
        disk.rename_new(&dir.join("quarantine/a"), &dir.join("b")).unwrap();
        disk.occupy(&dir.join("reserve"), 4096).unwrap();
        disk.remove(&dir.join("reserve")).unwrap();
        let _lock = disk.lock(&dir.join("lock")).unwrap();
        assert!(disk.exists(&dir.join("b")).unwrap());

        fs::remove_dir(&dir).expect("the new directory is still empty");
        fs::rename(&aside, &dir).unwrap();
        assert_eq!(disk.displaced(), None);
        assert_eq!(read_marker(&disk, &dir.join("b")).unwrap().unwrap(), b"a");
    }
}

#[test]
fn replacement_of_an_open_file_is_reported_and_left_alone() {
    let (_root, data, disk) = anchored();
    let [db, new] = ["db", "new"].map(|name| data.join(name));
    let _open = disk.create(&new, FileKind::Db, 0).unwrap();
    disk.rename(&new, &db).unwrap();
    fs::remove_file(&db).unwrap();
    assert_eq!(disk.displaced().as_ref(), Some(&db));
    fs::write(&db, "foreign").unwrap();
    assert_eq!(disk.displaced().as_ref(), Some(&db));
    drop(disk.create(&new, FileKind::Db, 0).unwrap());
    assert!(disk.rename(&new, &db).is_err() && disk.remove(&db).is_err());
    assert!(LinuxDisk::new(None).rename_new(&new, &db).is_err());
    assert_eq!(fs::read(&db).unwrap(), b"foreign");
}

#[test]
fn own_renames_and_deleted_quarantine_are_not_reported() {
    let (_root, data, disk) = anchored();
    let [db, new, kept] = ["db", "new", "quarantine/db"].map(|name| data.join(name));
    disk.make_dir(&data.join("quarantine")).unwrap();
    std::thread::scope(|scope| {
        let renames = scope.spawn(|| {
            for _ in 0..300 {
                let _old = disk.create(&db, FileKind::Db, 0).unwrap();
                let _new = disk.create(&new, FileKind::Db, 0).unwrap();
                disk.rename(&new, &db).unwrap();
                disk.rename(&db, &kept).unwrap();
                fs::remove_file(&kept).unwrap();
                let _removed = disk.create(&new, FileKind::Db, 0).unwrap();
                disk.remove(&new).unwrap();
                assert_eq!(disk.displaced(), None);
            }
        });
        while !renames.is_finished() {
            assert_eq!(disk.displaced(), None);
        }
    });
}

#[test]
fn path_that_cannot_be_examined_counts_as_unchanged() {
    let (root, data, disk) = anchored();
    fs::rename(&data, root.path().join("aside")).unwrap();
    std::os::unix::fs::symlink(&data, &data).unwrap();
    assert_eq!(disk.displaced(), None);
}

#[test]
fn deleted_lock_file_is_locked_again_once_it_is_free() {
    let (_root, data, disk) = anchored();
    let paths = ["db.lock", "log/LOCK"].map(|name| data.join(name));
    let locks = paths.each_ref().map(|path| disk.lock(path).unwrap());
    let (path, other) = (&paths[0], LinuxDisk::new(None));
    fs::remove_file(path).unwrap();
    let reader = ReadOnlyDisk.lock(path).unwrap();
    assert_eq!(disk.displaced(), None);
    drop(reader);
    assert_eq!(disk.displaced(), None);
    assert!(other.lock(path).is_err() && ReadOnlyDisk.lock(path).is_err());
    drop(locks);
    assert!(other.lock(path).is_ok(), "the guard releases the new lock");
    fs::remove_file(path).unwrap();
    assert!(disk.displaced().is_none() && !path.exists());
}

#[test]
fn writer_that_took_a_lock_file_is_reported_even_after_its_exit() {
    for taken in 0..2 {
        let (_root, data, disk) = anchored();
        let paths = ["db.lock", "log/LOCK"].map(|name| data.join(name));
        let _locks = paths.each_ref().map(|path| disk.lock(path).unwrap());
        let path = &paths[taken];
        fs::remove_file(path).unwrap();
        let writer = LinuxDisk::new(None).lock(path).unwrap();
        assert_eq!(disk.displaced().as_ref(), Some(path));
        drop(writer);
        assert_eq!(disk.displaced().as_ref(), Some(path));
    }
}
