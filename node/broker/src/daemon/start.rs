//! Starts a node from its settings, and stops it.
//!
//! Shard 0 opens the disks, starts the other shards, and takes part in the metadata quorum. It opens the listeners for
//! controllers first: they need each other to start. It opens those for clients last, and closes them first. The same
//! code runs on the real back end and in the simulator.

use super::audit_topic;
use super::probe::Probe;
use super::systemd::{self, Event};
use super::{full_disks, log_dirs, usage_file};
use crate::broker::Broker;
use crate::cluster::{
    clock, image_changes, membership_task, quorum_task, replica_dirs, stalls, token_sweep,
};
use crate::coordinator::markers;
use crate::coordinator::memory::CoordinatorMemory;
use crate::metrics::http;
use crate::network::{connection_watch, listener, tls_renewal};
use crate::placement;
use crate::registry::{self, listener::Port};
use anyhow::{Context, anyhow, bail};
use flowstone_base::life::Stage;
use flowstone_base::memory_plan::{CoordinatorPercents, MemoryPlan};
use flowstone_base::node::{Endpoint, LISTENER_SHARD, ListenerPlan, Node, Served, data_shards};
use flowstone_config::Config;
use flowstone_links::Names;
use flowstone_quorum::MetadataQuorum;
use flowstone_replicas::store_room::StoreRoom;
use flowstone_runtime::{
    Mailbox, Mailer, guarded_clock, hangups, mailbox, now, open_files_max, sleep, spawn,
    termination,
};
use flowstone_security::audit::Way;
use flowstone_security::audit::writer::Writer;
use flowstone_security::connected::Connected;
use flowstone_security::delegation::Delegation;
use flowstone_security::login::accounts::Accounts;
use flowstone_security::policy::decisions::Decisions;
use flowstone_security::policy::source::Source;
use flowstone_security::tls::load::Loaded;
use flowstone_security::tls::stored;
use flowstone_shard::shard::Shard;
use flowstone_shard::shard_mail::{self, Job, MAILBOX_JOBS_MAX, ShardMail};
use flowstone_store::{
    LogDir, ProducerLimit, RouteLimits, StorageError, Store, StoreConfig, segment_files,
};
use futures_lite::future::{or, poll_once};
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tracing::{error, info, warn};

/// How often each shard checks whether housekeeping is due.
const TICK: Duration = Duration::from_secs(1);
/// How often shard 0 checks for failed log directories.
const DISKS_LOOK: Duration = Duration::from_millis(200);
/// How often a stopping shard closes the connections that have become quiet.
const DRAIN_LOOK: Duration = Duration::from_millis(10);
/// How long requests in flight may take after the node is told to stop.
const DRAIN: Duration = Duration::from_secs(5);

/// What a node needs to start, and how its run ended. All shards share it.
pub struct Boot {
    config: Config,
    shards: usize,
    memory: MemoryPlan,
    served: Served,
    mailers: Vec<Mailer<Job<Shard>>>,
    room: StoreRoom,
    /// How many CPUs the shards have, if not one each.
    cpus: OnceLock<usize>,
    /// Set by the simulator only.
    routing: OnceLock<RouteLimits>,
    audit: Way,
    connected: Arc<Connected>,
    coordinator_memory: CoordinatorMemory,
    producer_limit: ProducerLimit,
    registry: Arc<registry::state::Shared>,
    names: Names,
    /// Shard 0 reads them before it starts the others.
    accounts: OnceLock<Accounts>,
    /// Each shard takes its own mailboxes, once.
    mailboxes: Mutex<Vec<Option<Mailboxes>>>,
    starts: Vec<Mailer<Option<Arc<Node>>>>,
    failure: Mutex<Option<anyhow::Error>>,
    /// Log directories that could not be locked, with the reason for each. They are offline.
    unlocked: BTreeMap<PathBuf, StorageError>,
}

struct Mailboxes {
    jobs: Mailbox<Job<Shard>>,
    start: Mailbox<Option<Arc<Node>>>,
}

impl Boot {
    /// A node with this configuration on `shards` shards. Caches and requests may use `memory_bytes`. The log
    /// directories in `unlocked` are offline.
    pub fn new(
        config: Config,
        shards: usize,
        memory_bytes: u64,
        served: Served,
        unlocked: BTreeMap<PathBuf, StorageError>,
    ) -> Arc<Self> {
        let percents = CoordinatorPercents {
            groups: config.settings.memory_groups_percent,
            transactions: config.settings.memory_transactions_percent,
        };
        let memory = MemoryPlan::of_node(
            memory_bytes,
            data_shards(&config, shards).len(),
            shards,
            percents,
            config.tiered.is_some(),
        );
        let mut mailers = Vec::new();
        let mut starts = Vec::new();
        let mut mailboxes = Vec::new();
        for _ in 0..shards {
            let (mailer, jobs) = mailbox(MAILBOX_JOBS_MAX);
            let (starter, start) = mailbox(1);
            mailers.push(mailer);
            starts.push(starter);
            mailboxes.push(Some(Mailboxes { jobs, start }));
        }
        let mailboxes = Mutex::new(mailboxes);
        Arc::new(Self {
            audit: Way::new(&config),
            connected: Arc::default(),
            coordinator_memory: CoordinatorMemory::of_node(&memory),
            producer_limit: ProducerLimit::new(memory_bytes, data_shards(&config, shards).len()),
            registry: registry::state::Shared::new(&config),
            names: Names::default(),
            accounts: OnceLock::new(),
            config,
            shards,
            memory,
            served,
            mailers,
            room: StoreRoom::new(shards),
            cpus: OnceLock::new(),
            routing: OnceLock::new(),
            mailboxes,
            starts,
            failure: Mutex::new(None),
            unlocked,
        })
    }

    /// Tells how many CPUs the shards have together. The first call counts.
    pub fn run_on(&self, cpus: usize) {
        self.cpus.get_or_init(|| cpus);
    }

    /// For the simulator: the stores choose between journal and segments by these limits. The first call counts.
    pub fn route_by(&self, limits: RouteLimits) {
        self.routing.get_or_init(|| limits);
    }

    /// How the run ended. An error says why the node could not start, or did not stop cleanly.
    pub fn outcome(&self) -> anyhow::Result<()> {
        let failure = self.failure.lock().expect("no shard panics and lives").take();
        failure.map_or(Ok(()), Err)
    }

    /// Runs one shard until the node stops. `launch` calls it on each shard.
    pub async fn run(self: Arc<Self>, index: usize) {
        self.run_probed(index, &drop).await;
    }

    /// The same for the simulator. `started` gets a probe of the shard, once that exists.
    ///
    /// An `async fn` is compiled in each crate that awaits it. With the box, the daemon is compiled only here.
    #[inline(never)]
    pub fn run_probed(
        self: Arc<Self>,
        index: usize,
        started: &dyn Fn(Probe),
    ) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(self.run_shard(index, started))
    }

    async fn run_shard(self: Arc<Self>, index: usize, started: &dyn Fn(Probe)) {
        let mail = self.mailboxes.lock().expect("no shard panics and lives")[index].take();
        let Mailboxes { jobs, mut start } = mail.expect("each shard runs once");
        if index != LISTENER_SHARD {
            let Some(node) = start.recv().await else { return };
            let broker = self.broker(index, &node);
            started(Probe::of(&broker));
            spawn(serve_mail(Rc::clone(&broker), jobs));
            run_tasks(&broker);
            broker.life.ended().await;
            return;
        }
        if let Err(why) = self.lead(jobs, started).await {
            *self.failure.lock().expect("no shard panics and lives") = Some(why);
            // Shards that still wait for the node end now.
            for start in &self.starts[1..] {
                let _ = start.send(None);
            }
        }
    }

    fn broker(&self, index: usize, node: &Arc<Node>) -> Rc<Broker> {
        let usual = StoreConfig::new(node.all_dirs());
        let store = Store::new(StoreConfig {
            direct_io: node.direct_io,
            memory_bytes: node.memory.bytes_of_shard(node.data_shards.contains(&index)),
            waiting_bytes_max: usual
                .waiting_bytes_max
                .min(node.memory.shares.produce_bytes as usize / 2),
            open_files_max: segment_files(open_files_max(), self.shards),
            journal_bytes: self.config.settings.journal_bytes as u64,
            retention_check_ms: self.config.settings.log_retention_check_interval_ms,
            checkpoint_ms: i64::from(self.config.settings.recovery_checkpoint_interval_ms),
            high_watermark_checkpoint_ms: self
                .config
                .settings
                .high_watermark_checkpoint_interval_ms,
            producer_expiration_ms: i64::from(self.config.settings.producer_id_expiration_ms),
            producer_limit: self.producer_limit.clone(),
            move_throttle: Some(Arc::clone(&node.status.throttles) as _),
            cleaner: node.status.cleaner.clone(),
            routing: self.routing.get().copied().unwrap_or_default(),
            dirs_for_new: node.dirs.len(),
            ..usual
        });
        let mail = ShardMail::new(self.mailers.clone());
        let audit = self.audit.of_shard();
        let connected = Arc::clone(&self.connected);
        let shard = Shard::new(index, node, mail, self.room.clone(), store, audit, connected);
        shard.security.tls.to_brokers.share_names(&self.names);
        shard.security.tls.to_controllers.share_names(&self.names);
        let registry = Arc::clone(&self.registry);
        let broker = Broker::new(Rc::clone(&shard), self.coordinator_memory.clone(), registry);
        shard.set_services(&broker);
        let Accounts { to_brokers, to_controllers } =
            self.accounts.get().expect("they were read").clone();
        if let Some(account) = to_brokers {
            shard.security.tls.to_brokers.log_in_as(account);
        }
        if let Some(account) = to_controllers {
            shard.security.tls.to_controllers.log_in_as(Ok(account));
        }
        broker
    }

    /// Runs shard 0: starts the node, serves, and stops it.
    async fn lead(&self, jobs: Mailbox<Job<Shard>>, started: &dyn Fn(Probe)) -> anyhow::Result<()> {
        let began = now();
        // Listens for signals before the logs are opened. A signal during the start then stops the node in
        // order, once the logs are open, instead of killing it.
        let mut told = Box::pin(termination());
        let told_early = poll_once(&mut told).await.is_some();
        let tls = stored::load_for_start(&self.config, stored::Caller::Shard).await?;
        Delegation::check(&self.config)?;
        let accounts = Accounts::new(&self.config)?;
        if let Some(Err(why)) = &self.accounts.get_or_init(|| accounts).to_brokers {
            warn!("cannot connect to other brokers: {why}");
        }
        let policy = Source::load(&self.config).await?;
        let last_run = clock::compare_with_last_run(&self.config).await;
        let audit = Writer::open(&self.config, &self.audit).await?;
        let metrics = http::open(&self.config, self.served, &tls).await?;
        let (listeners, plans) = listener::bind(&self.config).await?;
        let registry = registry::listener::bind(&self.config, &listeners, &plans).await?;
        for (listener, plan) in listeners.iter().zip(&plans) {
            if let Some(keys) = listener.logins.as_ref().and_then(|logins| logins.signing_keys()) {
                keys.start(plan.name).await?;
            }
        }
        if self.served == Served::Dev {
            log_dirs::format_if_new(&self.config, &plans).await?;
        }
        let node = Arc::new(
            log_dirs::open(&self.config, &self.unlocked, self.shards, self.memory, plans).await?,
        );
        for start in &self.starts[1..] {
            assert!(start.send(Some(Arc::clone(&node))).is_ok(), "the first mail of an empty box");
        }
        let broker = self.broker(LISTENER_SHARD, &node);
        started(Probe::of(&broker));
        spawn(serve_mail(Rc::clone(&broker), jobs));
        if let Some(evidence) = last_run {
            clock::tell_shards(&broker, evidence).await;
        }
        let audit = audit.map(Writer::start);
        self.secure(&broker, tls).await;
        if let Some(policy) = policy {
            enforce(&broker, policy).await;
        }
        let metrics = metrics.map(|(address, status)| {
            status.follow(&broker);
            address
        });
        let mut told = Box::pin(async {
            if !told_early {
                told.await;
            }
            Ok(())
        });
        let mut served = self.serve(&broker, listeners, registry, metrics, began, &mut told).await;
        // The epoch in the marker is still the one that the controller knows.
        let is_unregistered = matches!(served, Ok(None)) && broker.node.broker_epoch() < 0;
        let has_not_served = served.is_err() || is_unregistered;
        if let Ok(Some(quorum)) = &served {
            let cannot_go_on = or(quorum_fails(quorum), is_replaced(&broker));
            let ended = or(told, or(disks_fail(&broker.node), cannot_go_on)).await;
            served = ended.map(|()| None);
        }
        // The other shards are stopped in order even if serving failed.
        let stopped = stop(&broker, served.is_ok()).await;
        if let Some(audit) = audit {
            audit.stop().await;
        }
        if has_not_served && stopped.is_ok() {
            log_dirs::leave_as_they_were(&broker.node.all_dirs()).await;
        }
        served.map(drop).and(stopped)
    }

    /// Lets the node use TLS as the configuration says.
    async fn secure(&self, shard: &Rc<Shard>, tls: Loaded) {
        // A node at a terminal ends with it.
        let at_terminal = self.served == Served::Dev || io::stderr().is_terminal();
        let asked = if at_terminal { Arc::default() } else { hangups() };
        if tls.is_empty() {
            return;
        }
        let doubts = tls.doubts(&self.config, |name| {
            ListenerPlan::advertised_host(&shard.node.listeners, name)
        });
        for text in tls.warnings.iter().chain(doubts.values()) {
            warn!("TLS: {text}");
        }
        tls_renewal::install(shard, &tls).await;
        spawn(tls_renewal::keep(Rc::clone(shard), asked));
    }

    /// Starts to serve. Returns the metadata quorum, or nothing if the node was told to stop meanwhile.
    async fn serve(
        &self,
        broker: &Rc<Broker>,
        listeners: Vec<listener::Bound>,
        registry: Option<Port>,
        metrics: Option<SocketAddr>,
        began: flowstone_types::Instant,
        told: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Option<MetadataQuorum>> {
        let bootstrap = log_dirs::bootstrap_records(&broker.node).await?;
        let quorum = quorum_task::start(broker, bootstrap).await;
        let quorum = quorum.context("cannot start from the metadata log")?;
        run_tasks(broker);
        token_sweep::start(broker);
        let accept = |(listener, plan): (listener::Bound, &ListenerPlan)| {
            let broker = Rc::clone(broker);
            let plan = plan.clone();
            let waits = !broker.node.config.settings.starts_early(plan.name);
            spawn(async move {
                if waits {
                    quorum_task::acls_known(&broker).await;
                }
                listener::accept(broker, listener, plan).await;
            });
        };
        let all = listeners.into_iter().zip(&broker.node.listeners);
        let (for_controllers, for_clients): (Vec<_>, Vec<_>) =
            all.partition(|(_, plan)| plan.for_controllers);
        for_controllers.into_iter().for_each(accept);
        spawn(systemd::tell_of_waiting(Rc::clone(broker), quorum.clone()));
        let joined = async {
            membership_task::join(broker, &quorum).await?;
            quorum_task::acls_known(broker).await;
            tls_renewal::catch_up(broker).await;
            Ok(true)
        };
        let failed = or(quorum_fails(&quorum), is_replaced(broker));
        let failed = async { failed.await.map(|()| false) };
        let stopped = async { told.await.map(|()| false) };
        if !or(or(failed, joined), stopped).await? {
            return Ok(None);
        }
        usage_file::start(broker).await;
        full_disks::keep_reserves(broker);
        for (listener, plan) in for_clients {
            let shown = shown(plan);
            listener.socket.listen().with_context(|| format!("cannot listen on {shown}"))?;
            accept((listener, plan));
        }
        let registry = registry.map(|port| port.start(broker)).transpose()?;
        if registry.is_some() {
            spawn(load_schemas(Rc::clone(broker)));
        }
        broker.life.set(Stage::Ready);
        announce(broker, metrics, registry.as_deref(), now().since(began));
        systemd::tell_of_serving(broker);
        audit_topic::start(broker);
        clock::start(broker, &quorum);
        placement::task::start(broker, self.cpus.get().copied().unwrap_or(self.shards));
        spawn(systemd::keep_watchdog(Rc::clone(broker), Stage::Stopping));
        if self.served == Served::Dev && io::stdout().is_terminal() {
            welcome(&broker.node, metrics, registry.as_deref());
        }
        Ok(Some(quorum))
    }
}

/// Reads the schema registry's topic before the first request needs it.
async fn load_schemas(broker: Rc<Broker>) {
    let began = now();
    if let Ok(table) = registry::caught_up(&broker).await {
        info!(schemas = table.counts().schemas, took = ?now().since(began), "loaded the schema registry");
    }
}

/// Runs the jobs of other shards. This task never ends, so the broker outlives all work of its shard.
async fn serve_mail(broker: Rc<Broker>, jobs: Mailbox<Job<Shard>>) {
    shard_mail::serve::<Shard>(&broker, &broker.mail, jobs).await;
}

/// Lets a policy decide on all shards.
async fn enforce(shard: &Rc<Shard>, policy: Source) {
    let enforce = move |shard: Rc<Shard>| {
        let decisions = Decisions::new(policy.clone(), &shard.node.config, shard.node.shards);
        assert!(shard.security.policy.set(decisions).is_ok(), "a node starts once");
        async {}
    };
    shard.on_all(enforce).await;
}

/// Returns an error once the node cannot go on: the log directory with the metadata log has failed, or all log
/// directories have. After other failures only the partitions of the failed directory are offline, as in Kafka.
async fn disks_fail(node: &Node) -> anyhow::Result<()> {
    loop {
        sleep(DISKS_LOOK).await;
        if let Some(why) = node.metadata_dir.failure() {
            bail!(
                "the log directory with the metadata log is offline: {why}. Check {}, then start again",
                node.metadata_dir.path().display()
            );
        }
        let failures: Option<Vec<_>> = node.dirs.iter().map(LogDir::failure).collect();
        if let Some(why) = failures.and_then(|mut all| all.pop()) {
            bail!(
                "all log directories are offline. The last one failed with: {why}. Check their disks, then start again"
            );
        }
    }
}

/// Returns an error once the metadata log cannot go on.
async fn quorum_fails(quorum: &MetadataQuorum) -> anyhow::Result<()> {
    Err(quorum.failure().await)
}

/// Returns an error once another process has registered with this node id. Its replicas may be others, so this one must not
/// take over again by itself. Apache Kafka's broker goes on, and sends heartbeats in vain.
async fn is_replaced(broker: &Broker) -> anyhow::Result<()> {
    broker.membership().replaced().await;
    bail!(
        "another process has registered with node.id={}, or the metadata was repaired: this broker has stopped serving \
         its partitions. Give each broker its own node.id. After a repair, start this broker again",
        broker.node.id
    )
}

/// Tasks that every shard runs while it lives.
fn run_tasks(broker: &Rc<Broker>) {
    broker.coordinators().start(&broker.base);
    spawn(markers::serve_coordinators(Rc::clone(broker)));
    spawn(connection_watch::watch(Rc::clone(broker)));
    let broker = Rc::clone(broker);
    spawn(async move {
        while broker.life.stage() < Stage::Stopping {
            sleep(TICK).await;
            broker.metrics.tick();
            broker.stages.tick(now());
            let quorum = broker.quorum().replica();
            broker.metrics.symptoms.borrow_mut().look(now(), &broker, &broker.store, quorum);
            broker.quotas.paces.borrow_mut().tick(now());
            broker.security.audit.turns(); // Each fetch then looks its partitions up again, and so is in the log.
            // Each has a task of its own, so that a hanging disk does not delay the others.
            let keeping = Rc::clone(&broker);
            spawn(async move { keeping.store.tick(guarded_clock()).await });
            let opening = Rc::clone(&broker);
            spawn(async move { image_changes::retry_offline(&opening).await });
            replica_dirs::tell(&broker);
            stalls::damaged_leaders::hand_over(&broker);
            full_disks::look_after(&broker);
        }
    });
}

/// A listener as log lines and messages show it.
fn shown(listener: &ListenerPlan) -> String {
    format!("{}://{}", listener.name, listener.bound)
}

/// Logs one line that says what this node serves.
fn announce(shard: &Shard, metrics: Option<SocketAddr>, registry: Option<&str>, took: Duration) {
    let node = &shard.node;
    let is_open =
        |it: &&ListenerPlan| !it.protocol.has_tls() && !it.bound.ip().to_canonical().is_loopback();
    for listener in node.listeners.iter().filter(is_open) {
        warn!(
            "listener {} has no TLS, and other hosts can reach it: its traffic can be read on the network; see docs/tls.md",
            shown(listener)
        );
    }
    let listeners: Vec<String> = node.listeners.iter().map(shown).collect();
    info!(
        node = node.id.0,
        cluster = node.cluster_id,
        listeners = listeners.join(","),
        metrics = metrics.map_or("off".to_owned(), |address| http::url(&node.config, address)),
        registry,
        io = if node.direct_io { "direct" } else { "buffered" },
        ?took,
        "ready"
    );
    // The container image sets it to the words that Testcontainers waits for in Kafka's log.
    if let Ok(line) = std::env::var("FLOWSTONE_READY_LINE") {
        info!("{line}");
    }
}

/// Tells a user at a terminal how to go on.
fn welcome(node: &Node, metrics: Option<SocketAddr>, registry: Option<&str>) {
    let Some(listener) = node.listeners.iter().find(|listener| !listener.for_controllers) else {
        return;
    };
    let Endpoint { host, port } = &listener.advertised;
    let dirs: Vec<String> = node.dirs.iter().map(|dir| dir.path().display().to_string()).collect();
    let version = flowstone_runtime::version::current();
    let dirs = dirs.join(", ");
    println!(
        "
  Flowstone {version} is ready. Kafka clients connect to {host}:{port}

    kcat -b {host}:{port} -t hello -P                          type lines, end with Ctrl-D
    kcat -b {host}:{port} -t hello -C -e                       read them back
    kafka-topics.sh --bootstrap-server {host}:{port} --list    any of Kafka's own tools

  Data     {dirs}"
    );
    if let Some(address) = metrics {
        println!("  Metrics  {}", http::url(&node.config, address));
    }
    if let Some(url) = registry {
        println!("  Schemas  {url}");
    }
    println!("  Ctrl-C stops it; what was acknowledged stays.\n");
}

/// Stops the node: lets requests in flight end, then closes the logs. If all of that succeeds, it leaves the
/// marker of a clean shutdown.
async fn stop(broker: &Rc<Broker>, served: bool) -> anyhow::Result<()> {
    if served {
        info!("stopping");
    }
    systemd::send(Event::Stopping); // Also after a failure: the watchdog must not end what closes its logs.
    if served {
        membership_task::leave(broker).await;
    }
    if let Some(quorum) = broker.quorum().replica() {
        quorum.resign().await; // While the others can still reach it.
    }
    broker.connections.counts.close();
    let was_ready = broker.life.stage() == Stage::Ready;
    broker.on_all(drain).await;
    broker.owners.all_settled().await; // No log is between two stores, and none moves from now on.
    if served && was_ready {
        usage_file::stop(broker).await;
    }
    if let Some(quorum) = broker.quorum().replica() {
        quorum.stop().await;
    }
    let closed = broker
        .on_all(|broker: Rc<Broker>| async move {
            let closed = broker.store.shutdown().await;
            (broker.index, closed)
        })
        .await;
    let mut outcome = Ok(());
    for (index, closed) in closed {
        if let Err(why) = closed {
            error!(shard = index, "could not close all logs: {why}");
            outcome = Err(anyhow!("stopped, but not cleanly: the next start will check the logs"));
        }
    }
    if served && outcome.is_ok() {
        outcome =
            mark_clean(&broker.node, membership_task::epoch_for_marker(broker, was_ready)).await;
    }
    if served && outcome.is_ok() {
        info!("stopped");
    }
    // Not with `on_all`: a shard that has ended passes no answers on.
    for index in (0..broker.mail.count()).rev() {
        let end = |broker: &Rc<Broker>| {
            let life = Rc::clone(&broker.life);
            async move { life.set(Stage::Ended) }
        };
        broker.call(index, end).await;
    }
    outcome
}

/// Leaves the marker of a clean shutdown. Its broker epoch tells the controller at the next start that the replicas are
/// complete (KIP-966), whether or not their leadership was handed over.
async fn mark_clean(node: &Node, epoch: i64) -> anyhow::Result<()> {
    for dir in node.all_dirs().into_iter().filter(|dir| dir.failure().is_none()) {
        let closed = dir.close(epoch).await;
        closed.with_context(|| format!("cannot mark {} as clean", dir.path().display()))?;
    }
    Ok(())
}

/// Closes each connection once none of its requests is under way, and the rest after [`DRAIN`].
async fn drain(broker: Rc<Broker>) {
    broker.life.set(Stage::Stopping);
    broker.coordinators().resign(); // Otherwise JoinGroup requests would wait for the group's next generation.
    let until = now().after(DRAIN);
    while broker.connections.count() > 0 && now() < until {
        broker.connections.for_each(|connection| connection.close_if_quiet());
        sleep(DRAIN_LOOK).await;
    }
    broker.connections.for_each(|connection| connection.close());
    broker.stages.log_left_out();
}
