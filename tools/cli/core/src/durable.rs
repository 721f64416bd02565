//! Makes the names of files survive a power failure.

use std::fs::File;
use std::io;
use std::path::Path;

/// Flushes the directory that has the name of `path`. A path of one part is in the working directory.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

#[test]
fn every_path_has_a_directory_to_flush() {
    for path in ["Cargo.toml", "./Cargo.toml", "src/main.rs", "src/", ".", "/"] {
        sync_parent(Path::new(path)).unwrap();
    }
    let error = sync_parent(Path::new("missing/file")).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
}
