//! The challenges of SCRAM for unknown users, made for the credentials of an image.

use flowstone_metadata::Image;
use flowstone_tls::delegation::SecretKey;
use flowstone_tls::scram::Decoys;
use flowstone_types::Uuid;
use std::fmt;
use std::sync::{Arc, Mutex};

/// The decoys of one mechanism, with the credentials and the directory id that they were made for.
#[derive(Default)]
pub struct LastDecoys(Mutex<Option<Made>>);

struct Made {
    /// An image with only the credentials.
    credentials: Image,
    directory: Option<Uuid>,
    decoys: Arc<Decoys>,
}

impl LastDecoys {
    /// The decoys for the mechanism with this number. They are made again when credentials have changed.
    ///
    /// Their secret is the same on all nodes, and stays when users change. It is the key of delegation tokens if there is one.
    /// Otherwise it is a directory id of the first broker: that is random, and clients are not told it, as they are the cluster id.
    pub fn of(
        &self,
        image: &Image,
        mechanism: i8,
        cluster_id: &str,
        key: Option<&SecretKey>,
    ) -> Arc<Decoys> {
        let mut last = self.0.lock().expect("no shard panics and lives");
        let directory = image.brokers.values().find_map(|broker| broker.log_dirs.first().copied());
        if let Some(made) = &*last
            && made.credentials.scram.ptr_eq(&image.scram)
            && made.directory == directory
        {
            return Arc::clone(&made.decoys);
        }
        let secret = match directory.filter(|_| key.is_none()) {
            Some(directory) => format!("unknown users of {cluster_id} {directory}"),
            None => format!("unknown users of {cluster_id}"),
        };
        let secret = key.map_or_else(|| secret.as_bytes().to_vec(), |key| key.hmac(&secret));
        let known = image.scram.values().filter(|known| known.mechanism == mechanism);
        let known = known.map(|known| (&known.salt[..], known.iterations.unsigned_abs()));
        let decoys = Arc::new(Decoys::new(secret, known));
        let credentials = Image { scram: image.scram.clone(), ..Image::default() };
        *last = Some(Made { credentials, directory, decoys: Arc::clone(&decoys) });
        decoys
    }
}

impl fmt::Debug for LastDecoys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastDecoys")
    }
}
