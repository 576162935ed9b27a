//! Opens the data directory of a member, and refuses contents that do not fit together: the first half of a
//! start.

use std::sync::Arc;

use dqlited_log::{Log, LogOptions, LogWriter};
use dqlited_store::{
    AppliedState, LogId, MemberId, Store, StoreError, StoreOptions, Writer, copy_file, last_applied,
};

use crate::data_dir::store_fault::{self, StoreFault};
use crate::data_dir::{ACCEPT_FILE, DataDir, NewIdentity, member_list};
use crate::environment::context::Context;
use crate::environment::{Environment, Threads};
use crate::membership::bootstrap::BootstrapError;
use crate::membership::join::{self, JoinError};
use crate::options::NodeOptions;
use crate::planted::Bug;
use crate::protocol::types::{StoredMembership, from_stored_log_id};
use crate::protocol::{entry, ids};
use crate::snapshot::copy::remove_folder;
use crate::snapshot::install::install;
use crate::snapshot::receiver::SnapshotError;
use crate::start_error::{StartError, remedy};

/// The opened contents of a data directory.
pub(crate) struct Disk {
    pub data_dir: DataDir,
    pub log: Log,
    pub log_writer: LogWriter,
    pub store: Store,
    pub store_writer: Writer,
    /// The membership in the store.
    pub membership: StoredMembership,
    /// Why the store is being replaced. The open one is empty and stands in for it.
    pub fault: Option<StoreFault>,
}

impl Disk {
    /// Whether nothing was ever written.
    pub(crate) fn is_fresh(&self) -> bool {
        self.log.last().is_none() && self.store_writer.state().log_id.is_none()
    }

    /// The state of the store. A stand-in counts as having everything that the log lacks, since only a copy from
    /// another member can provide it.
    pub(crate) fn state(&self) -> AppliedState {
        let state = self.store_writer.state();
        match self.fault {
            Some(_) => AppliedState { log_id: self.log.purged().map(from_stored_log_id), ..state },
            None => state,
        }
    }
}

/// Opens the data directory. A new member that was added to a running cluster joins it first.
pub(crate) async fn open(
    environment: Environment,
    options: NodeOptions,
) -> Result<(Context, Disk), StartError> {
    let mut options = Arc::new(options);
    let opening = (environment.clone(), options.clone());
    let mut disk = environment.threads.run(move || open_blocking(&opening.0, &opening.1)).await?;
    // A member that was admitted earlier has the member list on disk and need not ask again.
    if options.joins && disk.data_dir.joined().is_empty() && disk.is_fresh() {
        disk = join(&environment, &options, disk).await?;
    }
    let (stored, given) = (disk.data_dir.cluster_token(), &options.cluster_token);
    if options.is_cluster_token_given && stored != given {
        tracing::warn!(stored, given, "--initial-cluster-token ignored, the cluster has another one");
    }
    // Ids are derived from it, and a later start may name another one.
    Arc::make_mut(&mut options).cluster_token = disk.data_dir.cluster_token().to_string();
    let context = Context::new(disk.data_dir.member_id(), environment, options);
    if let Some(fault) = &disk.fault {
        tracing::warn!(
            reason = fault.reason,
            "store damaged: this member votes, but serves only once it has a copy"
        );
        context.damage.set_replaced(fault.reason.clone());
    }
    context.damage.set_voters(context.member, disk.membership.voter_ids());
    if knows_others(&disk.data_dir) {
        context.damage.set_knows_others();
    }
    let (readers, folder) = (context.clone(), disk.data_dir.store_folder());
    // After a read that finds damage, or a failing disk, the store is not used any more (rule D5). An only voter
    // still serves what is sound.
    disk.store.on_fatal(move |error| {
        if !readers.damage.read_has_failed(error) {
            let (folder, remedy) = (folder.display(), remedy(error));
            let reason = format!("the store in {folder} cannot be read any more: {error}; {remedy}");
            readers.store_failed(error, reason);
        }
    });
    Ok((context, disk))
}

/// Joins a running cluster. If it refuses, the new data directory is removed.
async fn join(environment: &Environment, options: &NodeOptions, disk: Disk) -> Result<Disk, StartError> {
    let Disk { data_dir, log, log_writer, store, store_writer, membership, fault } = disk;
    match join::join(environment, options, data_dir).await {
        (data_dir, Ok(())) => Ok(Disk { data_dir, log, log_writer, store, store_writer, membership, fault }),
        (data_dir, Err(error)) => {
            drop((log, log_writer, store, store_writer));
            if !matches!(error, JoinError::DataDir(_)) {
                data_dir.undo();
            }
            Err(error.into())
        }
    }
}

fn open_blocking(environment: &Environment, options: &NodeOptions) -> Result<Disk, StartError> {
    let member_id = ids::member_id(&options.peer_urls, &options.cluster_token);
    let founders: Vec<MemberId> = options.founders().into_keys().collect();
    let random = &environment.random;
    let new = NewIdentity {
        cluster_id: ids::cluster_id(&founders),
        member_id,
        cluster_token: options.cluster_token.clone(),
        incarnation: format!("{:016x}{:016x}", random.next(), random.next()),
        nonce: random.next(),
    };
    let cluster_id = new.cluster_id;
    let data_dir = DataDir::open(&*environment.disks, &options.data_dir, new)?;
    let has_not_joined = data_dir.joined().is_empty();
    let id_of_urls = ids::member_id(&options.peer_urls, data_dir.cluster_token());
    if data_dir.is_bootstrapped()
        && has_not_joined
        && !options.uses_keys()
        && data_dir.member_id() != id_of_urls
    {
        tracing::warn!(
            data_dir = %options.data_dir.display(),
            member = %data_dir.member_id(),
            "the data directory was created for a member with other peer URLs and keeps its id: if it belongs to another \
             member, stop this one and give it its own directory"
        );
    }
    let mut disk = open_log_and_store(environment, options, data_dir)?;
    if disk.is_fresh() {
        // A member that has joined has no entries until its leader sends them.
        let was_emptied = disk.data_dir.has_had_log() || (disk.data_dir.is_bootstrapped() && has_not_joined);
        if was_emptied && !environment.has(Bug::EmptiedMemberVotes) {
            let Disk { data_dir, log, log_writer, store, store_writer, .. } = disk;
            let member = data_dir.member_id();
            // Close the empty log and store before they are removed: they must not be in the way of the ones
            // that are put back.
            drop((log, log_writer, store, store_writer));
            data_dir.undo();
            return Err(BootstrapError::Emptied { member }.into());
        }
        if has_not_joined && !options.joins {
            disk.data_dir.set_ids(&*environment.disks, cluster_id, member_id)?;
        }
    }
    let members = member_count(&disk);
    if members > 1 && !environment.network.is_open() {
        return Err(StartError::NotAlone(members));
    }
    Ok(disk)
}

/// Opens log and store, and checks that they fit together. If they are refused, what this start has created
/// is removed.
fn open_log_and_store(
    environment: &Environment,
    options: &NodeOptions,
    data_dir: DataDir,
) -> Result<Disk, StartError> {
    let mut opened = open_both(environment, options, &data_dir);
    if let Err(StartError::DamagedStore { error, .. }) = &opened
        && error.is_damage()
        && knows_others(&data_dir)
    {
        let applied_index = last_applied(&data_dir.store_folder()).map_or(0, |applied| applied.index);
        let fault = StoreFault { reason: error.to_string(), applied_index, ..StoreFault::default() };
        opened = store_fault::record(data_dir.path(), &fault)
            .map_err(StartError::from)
            .and_then(|()| open_both(environment, options, &data_dir));
    }
    match opened {
        Ok(Opened { log, log_writer, store, store_writer, membership, fault }) => {
            Ok(Disk { data_dir, log, log_writer, store, store_writer, membership, fault })
        }
        Err(refused) => {
            data_dir.undo();
            Err(refused)
        }
    }
}

/// Whether the data directory names other members, so that they can be asked without the store.
fn knows_others(data_dir: &DataDir) -> bool {
    !data_dir.joined().is_empty()
        || data_dir.founders().len() > 1
        || member_list::read(data_dir.path()).len() > 1
}

/// Log and store.
struct Opened {
    log: Log,
    log_writer: LogWriter,
    store: Store,
    store_writer: Writer,
    membership: StoredMembership,
    fault: Option<StoreFault>,
}

fn open_both(
    environment: &Environment,
    options: &NodeOptions,
    data_dir: &DataDir,
) -> Result<Opened, StartError> {
    let open_log = || -> Result<(Log, LogWriter), StartError> {
        let disk = environment.disks.folder(&data_dir.log_folder()).map_err(StartError::LogFolder)?;
        Ok(Log::open(disk, log_options(environment, options))?)
    };
    install(data_dir, open_log)?;
    let mut fault = store_fault::read(data_dir.path());
    if let Some(fault) = fault.as_mut().filter(|fault| fault.members.is_empty()) {
        fault.members = member_list::read(data_dir.path());
    }
    if fault.is_none() && data_dir.has_lost_checksums() {
        let (folder, path) = (data_dir.store_folder(), copy_file(&data_dir.store_folder()));
        let detail = format!(
            "its checksums (store.db-checksums) are missing, so nothing shows whether it is sound; put that file back, or create \
             an empty file {ACCEPT_FILE} beside it to use the data as it is"
        );
        return Err(StartError::DamagedStore { folder, error: StoreError::Corrupt { path, detail } });
    }
    let stand_in = data_dir.stand_in_folder();
    remove_folder(&stand_in).map_err(SnapshotError::of_file(&stand_in))?;
    let store_folder = if fault.is_some() { stand_in } else { data_dir.store_folder() };
    let open_store = || Store::open(&store_folder, store_options(environment));
    // Both wait for the disk, so opening them at the same time takes half as long.
    let (log, store) = match environment.threads {
        Threads::Inline => (open_log(), open_store()),
        Threads::Own => std::thread::scope(|scope| {
            let store = scope.spawn(open_store);
            let log = open_log();
            (log, store.join().expect("opening the store does not panic"))
        }),
    };
    let (log, log_writer) = log?;
    let (store, store_writer) = store.map_err(|error| store_error(error, data_dir))?;
    if log.was_vote_file_lost() {
        let folder = data_dir.log_folder();
        tracing::warn!(folder = %folder.display(), "file `vote` missing, restored from the log segments");
    }
    match &fault {
        None => check_continuity(&log, store_writer.state().log_id, data_dir)?,
        Some(fault) => check_log_end(&log, fault.applied_index)?,
    }
    let membership = entry::decode_stored_membership(store_writer.state().membership.as_ref())
        .map_err(|error| StartError::Membership(error.to_string()))?;
    Ok(Opened { log, log_writer, store, store_writer, membership, fault })
}

fn store_error(error: StoreError, data_dir: &DataDir) -> StartError {
    match error.is_fatal() {
        true => StartError::DamagedStore { folder: data_dir.store_folder(), error },
        false => StartError::Store(error),
    }
}

/// The log must have the entry after the last one in the store, or end there.
fn check_continuity(log: &Log, applied: Option<LogId>, data_dir: &DataDir) -> Result<(), StartError> {
    // The first entry of a cluster has index 0. An empty store with a purged log has a gap as well: the first
    // entries could never be applied.
    let needed = applied.map_or(0, |applied| applied.index + 1);
    let first = log.purged().map_or(0, |purged| purged.index + 1);
    if first > needed {
        return Err(StartError::Hole { store: data_dir.store_folder(), needed, first });
    }
    check_log_end(log, applied.unwrap_or_default().index)
}

/// The log must have all entries that were applied. Only entries that this log has synced are applied (rule C4), so a
/// shorter log is not the result of a torn write.
fn check_log_end(log: &Log, applied: u64) -> Result<(), StartError> {
    let last = log.last().map_or(0, |last| last.index);
    if last < applied { Err(StartError::LogBehind { last, applied }) } else { Ok(()) }
}

/// The number of the cluster's members, including learners. Until the store has the membership, it is in the
/// first log entry.
fn member_count(disk: &Disk) -> usize {
    if disk.membership.log_id().is_some() {
        return disk.membership.membership().nodes().count();
    }
    let first = disk.log.read(0, 1, 1).ok().and_then(|entries| entries.into_iter().next());
    let first = first.and_then(|first| entry::decode_membership(&first.payload).ok());
    first.map_or(0, |membership| membership.nodes().count())
}

fn store_options(_environment: &Environment) -> StoreOptions {
    StoreOptions {
        #[cfg(feature = "planted-bugs")]
        planted: [
            (Bug::ProposalsAreForgotten, dqlited_store::PlantedBug::ProposalsAreForgotten),
            (Bug::SnapshotLacksLastRevision, dqlited_store::PlantedBug::CopyLacksLastRevision),
        ]
        .into_iter()
        .find_map(|(bug, planted)| _environment.has(bug).then_some(planted)),
        ..StoreOptions::default()
    }
}

fn log_options(environment: &Environment, options: &NodeOptions) -> LogOptions {
    let random = environment.random.clone();
    LogOptions {
        sync: !options.unsafe_no_fsync,
        background: environment.threads == Threads::Own,
        salt_source: Some(Arc::new(move || random.next())),
        #[cfg(feature = "planted-bugs")]
        planted: environment
            .has(Bug::AcknowledgeBeforeSync)
            .then_some(dqlited_log::PlantedBug::AcknowledgeBeforeSync),
        ..LogOptions::default()
    }
}
