//! The metadata of the topic that a restore fills: its mark, its settings and its replicas.

use std::collections::BTreeMap;

use quorate_metadata::__private::quorate_version;
use quorate_metadata::__private::store_settings::{
    MAX_RESTORED_REPLICAS_BYTES, RESTORE_CONFIG, RESTORED_REPLICAS_CONFIG, RETENTION_BYTES,
    RETENTION_MS, RestoreMark, are_stores, portable_settings, reaches_only_stores,
};
use quorate_metadata::{ConfigResource, MetadataImage, Partition, PartitionId, Topic};
use quorate_store::BackupHeader;
use quorate_types::{ErrorCode, NodeId, Offset, TopicId};
use tokio::time::{Instant, sleep};

use super::nodes::{Nodes, RETRY_DELAY};
use super::{TopicBackupError, refused};
use crate::admin::{AdminClient, AdminError, TopicSpec};

/// The room for the retention behind the saved replicas.
const MAX_RETENTION_BYTES: usize = 200;

/// A topic that is marked for a backup.
pub(super) struct Target<'a> {
    admin: &'a AdminClient,
    pub nodes: Nodes,
    pub id: TopicId,
    pub mark: RestoreMark,
    /// The replicas that the first partitions get back. Further partitions repeat them.
    replicas: Vec<Vec<NodeId>>,
    pub retention: BTreeMap<String, String>,
}

impl Target<'_> {
    /// Creates and marks the topic, or finds what an earlier attempt has left.
    pub(super) async fn prepare<'a>(
        admin: &'a AdminClient,
        mut nodes: Nodes,
        header: &BackupHeader,
    ) -> Result<Target<'a>, TopicBackupError> {
        let image = nodes.committed_image().await?;
        check_cluster(&mut nodes, &image).await?;

        let name = nodes.topic().to_owned();
        let resource = ConfigResource::topic(&*name);
        let earlier = RestoreMark::of_topic(&image.configs().values(&resource));
        let mark = RestoreMark {
            backup: header.id,
            is_loading: earlier.is_none_or(|mark| mark.is_loading),
        };
        let found = image.topics().by_name(&name);
        match found {
            None => create_topic(admin, &name, header, mark).await?,
            Some(_) if earlier == Some(mark) => {}
            Some(_) if earlier.is_some() => {
                return Err(refused(format!(
                    "{name:?} is being restored from another backup; finish that restore, or delete the topic"
                )));
            }
            Some(topic) => {
                let fits = topic.id() != header.topic_id
                    && topic.partition_count() == header.partition_count as usize
                    && reaches_only_stores(&image, &resource);
                if !fits || !is_empty(&mut nodes, topic.id(), header, false).await? {
                    return Err(not_empty(&name, header));
                }
                admin
                    .set_configs(resource.clone(), [(RESTORE_CONFIG, Some(mark.to_string()))])
                    .await?;
            }
        }

        let mut target = Target {
            admin,
            nodes,
            id: TopicId::default(),
            mark,
            replicas: Vec::new(),
            retention: BTreeMap::new(),
        };
        let image = target.nodes.committed_image().await?;
        let topic =
            image.topics().by_name(&name).ok_or_else(|| refused("the topic has been deleted"))?;
        target.id = topic.id();
        let saved = match image.configs().topic_config(&name, RESTORED_REPLICAS_CONFIG) {
            Some(saved) => saved.to_owned(),
            None => {
                // A client can write until each leader knows the mark.
                if !is_empty(&mut target.nodes, topic.id(), header, true).await? {
                    if earlier.is_some() {
                        return Err(has_entries(&name));
                    }
                    target.set_mark(None).await?;
                    return Err(not_empty(&name, header));
                }
                target.save_replicas(&image, topic, header).await?
            }
        };
        let mut fields = saved.split(';');
        let replicas = fields.next().unwrap_or_default();
        let settings = fields.filter_map(|setting| setting.split_once('='));
        target.retention = retention_of(settings);
        let parse =
            |list: &str| list.split(',').filter_map(|id| id.parse().ok().map(NodeId)).collect();
        target.replicas = replicas.split('/').map(parse).collect();
        Ok(target)
    }

    /// Stores the replicas that the placer has chosen and the retention, and ends that retention.
    async fn save_replicas(
        &mut self,
        image: &MetadataImage,
        topic: Topic<'_>,
        header: &BackupHeader,
    ) -> Result<String, AdminError> {
        let mut bytes = 0;
        let lists = topic.partitions().map(|(_, partition)| {
            Vec::from_iter(partition.target_replicas().iter().map(NodeId::to_string)).join(",")
        });
        let lists = lists.take_while(|list| {
            bytes += list.len() + 1;
            bytes + MAX_RETENTION_BYTES <= MAX_RESTORED_REPLICAS_BYTES
        });
        let mut saved = Vec::from_iter(lists).join("/");

        let resource = ConfigResource::topic(topic.name().clone());
        let mut retention = retention_of(portable_settings(&image.configs().values(&resource)));
        if retention.is_empty() {
            retention =
                retention_of(header.settings.iter().map(|(name, value)| (&**name, &**value)));
        }
        saved.extend(retention.iter().map(|(name, value)| format!(";{name}={value}")));

        // A state without any retention would trim the entries that the old topic has kept.
        let mut changes = vec![(RESTORED_REPLICAS_CONFIG, Some(saved.clone()))];
        if !retention.is_empty() || header.settings.contains_key(RETENTION_MS) {
            changes.extend([(RETENTION_MS, Some("-1".to_owned())), (RETENTION_BYTES, None)]);
        }
        self.admin.set_configs(resource, changes).await.map(|()| saved)
    }

    /// The latest metadata, unless another command has ended the restore or deleted the topic.
    async fn marked_image(&mut self) -> Result<MetadataImage, TopicBackupError> {
        let image = self.nodes.committed_image().await?;
        let configs = image.configs().values(&ConfigResource::topic(self.nodes.topic()));
        if image.topics().by_id(self.id).is_none()
            || RestoreMark::of_topic(&configs) != Some(self.mark)
        {
            return Err(refused(
                "another command has deleted the topic, or has changed the mark of its restore",
            ));
        }
        Ok(image)
    }

    /// Changes the mark, or ends it.
    pub(super) async fn set_mark(
        &mut self,
        mark: Option<RestoreMark>,
    ) -> Result<(), TopicBackupError> {
        self.marked_image().await?;
        let mut changes = vec![(RESTORE_CONFIG, mark.map(|mark| mark.to_string()))];
        changes.extend(mark.is_none().then_some((RESTORED_REPLICAS_CONFIG, None)));
        self.admin.set_configs(ConfigResource::topic(self.nodes.topic()), changes).await?;
        self.mark = mark.unwrap_or(self.mark);
        Ok(())
    }

    pub(super) fn replicas_of(&self, index: i32) -> &[NodeId] {
        &self.replicas[index as usize % self.replicas.len()]
    }

    /// Moves each partition to its leader alone while the topic is loading, and else to all its
    /// replicas.
    pub(super) async fn move_replicas(&mut self) -> Result<(), TopicBackupError> {
        let image = self.marked_image().await?;
        let wanted = |index, partition: &Partition| {
            if self.mark.is_loading {
                partition.leader.map(|leader| vec![leader])
            } else {
                Some(self.replicas_of(index).to_vec())
            }
        };
        let partitions =
            image.topics().by_id(self.id).into_iter().flat_map(|topic| topic.partitions());
        let moves = Vec::from_iter(partitions.filter_map(|(index, partition)| {
            Some((
                index,
                wanted(index, &partition).filter(|nodes| partition.replicas[..] != nodes[..])?,
            ))
        }));

        // A recovery of the controllers can bring the mark back, and the move would delete copies.
        for (index, _) in moves.iter().filter(|_| self.mark.is_loading) {
            if self.nodes.describe(PartitionId::new(self.id, *index)).await?.end > Offset::ZERO {
                return Err(has_entries(self.nodes.topic()));
            }
        }
        match self.admin.reassign(self.nodes.topic(), &moves).await {
            Err(AdminError::Refused(error))
                if error.code == ErrorCode::InvalidReplicaAssignment =>
            {
                Err(refused(format!(
                    "{} If that node does not return, delete the topic, and restore it again.",
                    AdminError::Refused(error)
                )))
            }
            result => Ok(result?),
        }
    }
}

/// Refuses before anything has changed, if no node would accept the backup.
async fn check_cluster(nodes: &mut Nodes, image: &MetadataImage) -> Result<(), TopicBackupError> {
    let stores =
        image.data_brokers().filter(|broker| broker.is_active() && are_stores(image, [broker.id]));
    let stores = Vec::from_iter(stores.map(|broker| broker.id));
    if !stores.is_empty() && !quorate_version::is_finalized(image) {
        return Err(refused(
            "a restore needs the feature quorate.version; finish the upgrade to 0.4, and finalize it",
        ));
    }

    let mut reason = "no node of a store is running".to_owned();
    for node in stores {
        match nodes.connect(node).await {
            Ok(_) => return Ok(()),
            Err(error) => reason = format!("broker {node}: {error}"),
        }
    }
    Err(refused(reason))
}

async fn create_topic(
    admin: &AdminClient,
    name: &str,
    header: &BackupHeader,
    mark: RestoreMark,
) -> Result<(), TopicBackupError> {
    let spec = TopicSpec::new(name, header.partition_count, header.replication_factor);
    let spec =
        header.settings.iter().fold(spec, |spec, (name, value)| spec.with_config(name, value));
    match admin.create_topic(spec.with_config(RESTORE_CONFIG, mark.to_string())).await {
        Err(error @ AdminError::Refused(_)) => Err(refused(format!(
            "{name:?} cannot be created: {error} A restore also fills an empty topic with {} partitions that you \
             or your manager have created",
            header.partition_count
        ))),
        result => Ok(result?),
    }
}

async fn is_empty(
    nodes: &mut Nodes,
    id: TopicId,
    header: &BackupHeader,
    needs_mark: bool,
) -> Result<bool, TopicBackupError> {
    for index in 0..header.partition_count {
        let began = Instant::now();
        loop {
            let leader = nodes.describe(PartitionId::new(id, index)).await?;
            if leader.end > Offset::ZERO {
                return Ok(false);
            }
            if leader.is_marked || !needs_mark {
                break;
            }
            if began.elapsed() >= nodes.patience {
                let reason = "its leader lags behind the metadata; see `quorate health`".to_owned();
                return Err(TopicBackupError::Partition { index, reason });
            }
            sleep(RETRY_DELAY).await;
        }
    }
    Ok(true)
}

fn not_empty(name: &str, header: &BackupHeader) -> TopicBackupError {
    refused(format!(
        "{name:?} exists, and is not a new and empty topic of a store with {} partitions; restore the backup under \
         another name, or delete that topic first",
        header.partition_count
    ))
}

fn has_entries(name: &str) -> TopicBackupError {
    refused(format!(
        "{name:?} has the mark of this restore, but also entries that may come from clients; if you need them, \
         delete the topic's setting {RESTORE_CONFIG}, and otherwise delete the topic and restore it again"
    ))
}

/// The settings that let entries expire.
fn retention_of<'a>(
    settings: impl Iterator<Item = (&'a str, &'a str)>,
) -> BTreeMap<String, String> {
    let limits = settings.filter(|(name, value)| {
        [RETENTION_MS, RETENTION_BYTES].contains(name) && !value.trim().starts_with('-')
    });
    limits.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
