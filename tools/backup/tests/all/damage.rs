use flowstone_backup::{Error, Writer};
use flowstone_client::at_once;
use flowstone_protect::Keys;

use crate::common::{FIRST, Memory, TINY, copy, log, see};

fn backup(keys: Option<Keys>) -> Memory {
    let store = Memory { keys, ..Memory::default() };
    let mut writer = store.writer().unwrap();
    see(&mut writer, "a", 0);
    copy(&mut writer, FIRST, 10, 0).unwrap();
    store
}

fn verify(store: &Memory) -> Result<(), Error> {
    let archive = store.archive();
    at_once(archive.latest())?;
    (1..=at_once(archive.newest())?)
        .try_for_each(|number| at_once(archive.manifest(number)).map(drop))?;
    store.read(FIRST).map(drop)
}

#[test]
fn every_damaged_or_missing_object_is_named() {
    for store in [backup(None), backup(Some(Keys::generate()))] {
        let whole = store.objects.borrow().clone();
        assert_eq!((verify(&store), whole.len()), (Ok(()), 11));
        for (name, bytes) in whole {
            let flipped = (0..bytes.len()).step_by(23).map(|at| {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1;
                flipped
            });
            for damaged in
                flipped.chain([bytes[..bytes.len() - 1].to_vec(), bytes.repeat(2), Vec::new()])
            {
                store.objects.borrow_mut().insert(name.clone(), damaged);
                assert_eq!(verify(&store), Err(Error::Damaged(name.clone())));
            }
            store.objects.borrow_mut().remove(&name);
            assert_eq!(verify(&store), Err(Error::Missing(name.clone())));
            store.objects.borrow_mut().insert(name, bytes);
        }
    }
}

#[test]
fn a_backup_continues_from_an_older_manifest_only_on_request() {
    let store = backup(None);
    let newest = store.names("manifests/").pop().unwrap();
    store.objects.borrow_mut().remove(&newest);
    assert_eq!(store.writer().err(), Some(Error::Missing(newest)));
    copy(&mut at_once(Writer::open(store.archive(), Some(1), TINY, 0)).unwrap(), FIRST, 12, 0)
        .unwrap();
    assert_eq!(store.read(FIRST), Ok(log(0..12)));
}

#[test]
fn an_encrypted_backup_shows_no_record_and_needs_its_keys() {
    let mut keys = Keys::generate();
    let store = backup(Some(keys.clone()));
    let shows = |bytes: &Vec<u8>| {
        ["SECRET", "plant"].iter().any(|it| String::from_utf8_lossy(bytes).contains(it))
    };
    assert!(!store.objects.borrow().values().any(shows));
    let with = |keys| Memory { keys, ..store.clone() };
    assert_eq!(with(None).writer().err(), Some(Error::KeysNeeded));
    assert_eq!(
        with(Some(Keys::generate())).read(FIRST),
        Err(Error::UnknownKey(keys.ids().next().unwrap()))
    );
    assert_eq!(
        Memory { keys: Some(keys.clone()), ..backup(None) }.read(FIRST),
        Err(Error::NotEncrypted)
    );

    keys.rotate();
    let rotated = with(Some(keys));
    copy(&mut rotated.writer().unwrap(), FIRST, 14, 0).unwrap();
    assert_eq!(rotated.read(FIRST), Ok(log(0..14)));
}

/// Every later release must read these objects. `UPDATE_GOLDEN=1` writes them for a new version.
#[test]
fn a_backup_of_version_1_is_read() {
    let keys = Keys::parse(b"key.0000002a = AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=").unwrap();
    for (name, keys) in [("plain", None), ("encrypted", Some(keys))] {
        let path = format!("{}/tests/golden/version-1-{name}.json", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE_GOLDEN").is_some() && !std::fs::exists(&path).unwrap() {
            std::fs::write(
                &path,
                serde_json::to_vec(&*backup(keys.clone()).objects.borrow()).unwrap(),
            )
            .unwrap();
        }
        let store = Memory { keys, ..Memory::default() };
        store.objects.replace(serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap());
        assert_eq!((verify(&store), store.read(FIRST)), (Ok(()), Ok(log(0..10))));
        assert!(store.manifest().unwrap().topics[&1].takes_records());
    }
}

/// The file has each field that 0.2.0 stores, and no later one. It was derived from the types of that release.
#[test]
fn a_manifest_of_0_2_0_is_read_whole() {
    let store = Memory::default();
    let object = include_str!("../golden/manifest-0.2.0.json");
    store.objects.borrow_mut().insert(format!("manifests/{:020}.json", 2), object.into());
    let manifest = store.manifest().unwrap();
    assert_eq!(serde_json::to_string(&manifest).unwrap(), object.lines().nth(1).unwrap());
    assert!(manifest.topics[&1].takes_records() && manifest.topics[&1].unread().is_empty());
    // That release has not noted what compaction had removed, so only the count of the records shows it.
    assert_eq!(manifest.wrong_keys_from(FIRST, &(3..4)), Some((0, false)));
    assert_eq!(store.writer().unwrap().position(FIRST).0, 6);
}

#[test]
fn a_generation_with_unknown_transactions_does_not_continue_after_a_gap() {
    let store = Memory::default();
    let golden = include_str!("../golden/version-1-plain.json");
    store.objects.replace(serde_json::from_str(golden).unwrap());
    for (stable, high_watermark, continues) in [(8, 12, false), (14, 14, false), (12, 12, true)] {
        let mut writer = store.writer().unwrap();
        writer.append(FIRST, &log(10..12)).unwrap();
        writer.see_stable_offset(FIRST, stable, high_watermark);
        assert_eq!(writer.skip_to(FIRST, 20), continues, "{stable}");
    }
}
