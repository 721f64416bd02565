//! The challenges of SCRAM for unknown users, made for the credentials of an image.

use flowstone_metadata::Image;
use flowstone_tls::delegation::SecretKey;
use flowstone_tls::scram::Decoys;
use std::fmt;
use std::sync::{Arc, Mutex};

/// The decoys of one mechanism, and an image with only the credentials that they were made for.
#[derive(Default)]
pub struct LastDecoys(Mutex<Option<(Image, Arc<Decoys>)>>);

impl LastDecoys {
    /// The decoys for the mechanism with this number. They are made again when credentials have changed.
    ///
    /// Their secret is the same on all nodes, and stays when users change: the cluster id, which a client is told only after its
    /// login, and the key of delegation tokens if there is one.
    pub fn of(
        &self,
        image: &Image,
        mechanism: i8,
        cluster_id: &str,
        key: Option<&SecretKey>,
    ) -> Arc<Decoys> {
        let mut last = self.0.lock().expect("no shard panics and lives");
        if let Some((_, decoys)) = last.as_ref().filter(|(of, _)| of.scram.ptr_eq(&image.scram)) {
            return Arc::clone(decoys);
        }
        let secret = format!("unknown users of {cluster_id}");
        let secret = key.map_or_else(|| secret.as_bytes().to_vec(), |key| key.hmac(&secret));
        let known = image.scram.values().filter(|known| known.mechanism == mechanism);
        let known = known.map(|known| (&known.salt[..], known.iterations.unsigned_abs()));
        let decoys = Arc::new(Decoys::new(secret, known));
        let credentials = Image { scram: image.scram.clone(), ..Image::default() };
        *last = Some((credentials, Arc::clone(&decoys)));
        decoys
    }
}

impl fmt::Debug for LastDecoys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastDecoys")
    }
}
