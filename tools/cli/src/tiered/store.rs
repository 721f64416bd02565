//! Opens the store of a broker's configuration, and connects to the cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use flowstone_objects::{Limits, ObjectError, ObjectStore};
use flowstone_remote_settings::RemoteSettings;
use flowstone_segments::{Keyring, MANIFEST_BYTES_MAX, names};

use crate::Common;
use crate::client::{Cluster, block_on};
use crate::failure::Failure;
use crate::node_config::load;

/// Where the store is configured.
#[derive(Args, Debug)]
pub struct StoreOption {
    /// A broker's configuration, which names the store and the keys. Run the command as that broker's user
    #[arg(short, long, value_name = "FILE", default_value = "/etc/flowstone/server.properties")]
    pub config: PathBuf,
}

/// A store, and the cluster that asks for it.
#[derive(Clone)]
pub struct Store {
    pub objects: ObjectStore,
    pub keyring: Keyring,
    /// The directory or the bucket, for messages.
    pub name: String,
    /// The cluster that the store's object names.
    owner: Option<String>,
    cluster_id: String,
}

/// The store of a broker's configuration, with the limits of a command.
pub fn read_settings(config: &Path, timeout: Duration) -> anyhow::Result<RemoteSettings> {
    let settings = RemoteSettings::read(&load(config)?).map_err(anyhow::Error::msg)?;
    let mut settings = settings.ok_or_else(|| {
        let file = config.display();
        Failure::Usage(format!(
            "{file} does not configure a broker with remote.log.storage.system.enable=true"
        ))
    })?;
    settings.location.limits = Limits::of_command(timeout);
    settings.location.limits.object_bytes = MANIFEST_BYTES_MAX;
    Ok(settings)
}

impl StoreOption {
    /// Runs `work` to its end. A call to the cluster blocks it, so no call to the store may be under way.
    /// The store may be that of another cluster.
    pub fn open<T>(
        &self,
        common: &Common,
        work: impl AsyncFnOnce(&mut Store, &mut Cluster) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let RemoteSettings { location, keyring, .. } = read_settings(&self.config, common.timeout)?;
        let objects = ObjectStore::new(&location);
        let name = location.to_string();
        let mut cluster = common.connect()?;
        cluster.refresh(None)?;
        let cluster_id = cluster.id.clone().context("the cluster does not tell its id")?;
        let mut store = Store { objects, keyring, name, owner: None, cluster_id };
        block_on(store.read_owner())?;
        block_on(Box::pin(work(&mut store, &mut cluster)))
    }
}

impl Store {
    /// Whether it has the object that names this cluster.
    pub fn is_adopted(&self) -> bool {
        self.owner.as_ref() == Some(&self.cluster_id)
    }

    pub fn require_adopted(&self) -> anyhow::Result<()> {
        self.require_no_other_owner()?;
        if !self.is_adopted() {
            bail!(
                "{} is not marked as this cluster's store. Check the place, and that it is mounted",
                self.name
            );
        }
        Ok(())
    }

    /// Writes the object that names the cluster. It replaces only that of the [`Self::other_owner`].
    pub async fn adopt(&mut self) -> anyhow::Result<()> {
        let body = format!("{}\n", self.cluster_id).into();
        if self.other_owner().is_some() {
            self.objects.put(names::CLUSTER, body).await?;
        } else {
            self.objects.create(names::CLUSTER, body).await?;
        }
        self.read_owner().await?;
        self.require_no_other_owner()
    }

    /// The cluster that the store's object names, unless that is this cluster.
    pub fn other_owner(&self) -> Option<&str> {
        self.owner.as_deref().filter(|_| !self.is_adopted())
    }

    pub fn require_no_other_owner(&self) -> anyhow::Result<()> {
        if self.other_owner().is_some() {
            bail!(
                "the object {} in {} does not name the cluster {}. Check --bootstrap-server and rsm.config.key.prefix. \
                 If the store's cluster is lost, `flowstone tiered restore` brings its topics back",
                names::CLUSTER,
                self.name,
                self.cluster_id
            );
        }
        Ok(())
    }

    async fn read_owner(&mut self) -> Result<(), ObjectError> {
        let Some(owner) = self.objects.get_if_present(names::CLUSTER).await? else { return Ok(()) };
        self.owner = Some(String::from_utf8_lossy(owner.trim_ascii()).into_owned());
        self.objects = self.objects.guarded_by(names::CLUSTER);
        Ok(())
    }
}
