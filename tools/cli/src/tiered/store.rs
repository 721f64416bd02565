//! Opens the store of a broker's configuration, and connects to the cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use flowstone_objects::{Limits, ObjectError, ObjectStore};
use flowstone_remote_settings::RemoteSettings;
use flowstone_runtime::sleep;
use flowstone_segments::{Keyring, MANIFEST_BYTES_MAX, names};
use flowstone_tiering::ClaimObject;

use crate::Common;
use crate::client::Cluster;
use crate::commands::format::load;
use crate::failure::Failure;

/// A broker reads its object at least every ten seconds, and has two turns to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(20_500);

/// Where the store is configured.
#[derive(Args, Clone, Debug)]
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
    /// Runs `work` on the store's thread. A call to the cluster blocks that thread, so no call to the store may be under way.
    /// The store of another cluster is refused.
    pub fn open(
        &self,
        common: Common,
        work: impl AsyncFnOnce(Store, Cluster) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        self.open_any(common, async move |store: Store, cluster: Cluster| {
            store.require_no_other_owner()?;
            Box::pin(work(store, cluster)).await
        })
    }

    /// The same for a store of any cluster.
    pub fn open_any(
        &self,
        common: Common,
        work: impl AsyncFnOnce(Store, Cluster) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let RemoteSettings { location, keyring, .. } = read_settings(&self.config, common.timeout)?;
        let name = location.to_string();
        flowstone_objects::run(location, async move |objects: ObjectStore| -> anyhow::Result<()> {
            let mut cluster = common.connect()?;
            cluster.refresh(None)?;
            let cluster_id = cluster.id.clone().context("the cluster does not tell its id")?;
            let mut store = Store { objects, keyring, name, owner: None, cluster_id };
            Box::pin(store.read_owner()).await?;
            Box::pin(work(store, cluster)).await
        })?
    }
}

impl Store {
    /// Whether it has the object that names this cluster.
    pub fn is_adopted(&self) -> bool {
        self.owner.as_ref() == Some(&self.cluster_id)
    }

    pub fn require_adopted(&self) -> anyhow::Result<()> {
        if !self.is_adopted() {
            bail!(
                "{} is not marked as this cluster's store. Check the place, and that it is mounted",
                self.name
            );
        }
        Ok(())
    }

    /// Writes the object that names the cluster, unless it exists.
    pub async fn adopt(&mut self) -> anyhow::Result<()> {
        self.objects.create(names::CLUSTER, format!("{}\n", self.cluster_id).into()).await?;
        self.read_owner().await?;
        self.require_no_other_owner()
    }

    /// The same for a store of another cluster, unless a broker of that cluster shows that it runs. Without objects of its brokers,
    /// only the operator can tell that it `is_stopped`.
    pub async fn take_over(&mut self, is_stopped: bool) -> anyhow::Result<()> {
        let Some(owner) = self.owner.clone().filter(|_| !self.is_adopted()) else {
            return if self.is_adopted() { Ok(()) } else { self.adopt().await };
        };
        let claims = self.claims().await?;
        if claims.is_empty() && !is_stopped {
            bail!(
                "{} does not show whether the cluster {owner} still runs, as with Flowstone 0.2.0. Stop it, and add --owner-is-stopped",
                self.name
            );
        }
        let times = claims.iter().map(|it| it.1.map_or(ANSWER_TIME_MAX, |it| it.answer_time()));
        let answer_time = times.max().unwrap_or(ANSWER_TIME_MAX);
        // A running broker fills its object again. The empty objects remain if the command is interrupted.
        for (key, _) in &claims {
            self.objects.put(key, Vec::new().into()).await?;
        }
        let seconds = answer_time.as_secs() + 1;
        eprintln!("flowstone: waiting {seconds} s for a sign that the cluster {owner} still runs.");
        sleep(answer_time).await;
        if let Some((key, _)) = self.claims().await?.iter().find(|it| it.1.is_some()) {
            let broker = key.trim_start_matches(names::BROKERS);
            bail!(
                "broker {broker} of the cluster {owner} still uses {}. Stop that cluster, or restore from a copy of the store",
                self.name
            );
        }
        self.objects.put(names::CLUSTER, format!("{}\n", self.cluster_id).into()).await?;
        self.read_owner().await?;
        self.require_no_other_owner()
    }

    /// The key and the content of each broker's object.
    async fn claims(&self) -> Result<Vec<(String, Option<ClaimObject>)>, ObjectError> {
        let mut claims = Vec::new();
        for object in self.objects.list_all(names::BROKERS, None).await? {
            let claim = ClaimObject::decode(&self.objects.get(&object.key, None).await?);
            claims.push((object.key, claim));
        }
        Ok(claims)
    }

    /// Deletes the objects of the brokers. Those that run write theirs again, and so do those that had left the store to another
    /// copy of their disks.
    pub async fn release_brokers(&self) -> Result<(), ObjectError> {
        let objects = self.objects.list_all(names::BROKERS, None).await?;
        self.objects.delete(&objects.into_iter().map(|it| it.key).collect::<Vec<_>>()).await
    }

    fn require_no_other_owner(&self) -> anyhow::Result<()> {
        if self.owner.is_some() && !self.is_adopted() {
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
        let owner = match self.objects.get(names::CLUSTER, None).await {
            Err(ObjectError::NotFound(_)) => return Ok(()),
            other => other?,
        };
        self.owner = Some(String::from_utf8_lossy(owner.trim_ascii()).into_owned());
        self.objects = self.objects.guarded_by(names::CLUSTER);
        Ok(())
    }
}
