//! Opens the store of a broker's configuration, and connects to the cluster.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use flowstone_objects::{Limits, ObjectError, ObjectStore};
use flowstone_remote_settings::RemoteSettings;
use flowstone_segments::{Keyring, MANIFEST_BYTES_MAX, names};

use crate::Common;
use crate::client::Cluster;
use crate::commands::format::load;
use crate::failure::Failure;

/// Where the store is configured.
#[derive(Args, Clone, Debug)]
pub struct StoreOption {
    /// A broker's configuration, which names the store and the keys. Run the command as that broker's user
    #[arg(short, long, value_name = "FILE", default_value = "/etc/flowstone/server.properties")]
    pub config: PathBuf,
}

/// A store that no other cluster owns.
#[derive(Clone)]
pub struct Store {
    pub objects: ObjectStore,
    pub keyring: Keyring,
    /// The directory or the bucket, for messages.
    pub name: String,
    /// Whether it has the object that names the cluster.
    pub is_adopted: bool,
    cluster_id: String,
}

impl StoreOption {
    /// Runs `work` on the store's thread. A call to the cluster blocks that thread, so no call to the store may be under way.
    pub fn open(
        &self,
        common: Common,
        work: impl AsyncFnOnce(Store, Cluster) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let settings = RemoteSettings::read(&load(&self.config)?).map_err(anyhow::Error::msg)?;
        let RemoteSettings { mut location, keyring, .. } = settings.ok_or_else(|| {
            let file = self.config.display();
            Failure::Usage(format!(
                "{file} does not configure a broker with remote.log.storage.system.enable=true"
            ))
        })?;
        location.limits = Limits::of_command(common.timeout);
        location.limits.object_bytes = MANIFEST_BYTES_MAX;
        let name = location.to_string();
        flowstone_objects::run(location, async move |objects: ObjectStore| -> anyhow::Result<()> {
            let mut cluster = common.connect()?;
            cluster.refresh(None)?;
            let cluster_id = cluster.id.clone().context("the cluster does not tell its id")?;
            let mut store = Store { objects, keyring, name, is_adopted: false, cluster_id };
            Box::pin(store.read_owner()).await?;
            Box::pin(work(store, cluster)).await
        })?
    }
}

impl Store {
    /// Writes the object that names the cluster.
    pub async fn adopt(&mut self) -> anyhow::Result<()> {
        self.objects.create(names::CLUSTER, format!("{}\n", self.cluster_id).into()).await?;
        self.read_owner().await
    }

    async fn read_owner(&mut self) -> anyhow::Result<()> {
        let owner = match self.objects.get(names::CLUSTER, None).await {
            Err(ObjectError::NotFound(_)) => return Ok(()),
            other => other?,
        };
        if owner.trim_ascii() != self.cluster_id.as_bytes() {
            bail!(
                "the object {} in {} does not name the cluster {}. Check --bootstrap-server and rsm.config.key.prefix",
                names::CLUSTER,
                self.name,
                self.cluster_id
            );
        }
        (self.objects, self.is_adopted) = (self.objects.guarded_by(names::CLUSTER), true);
        Ok(())
    }
}
