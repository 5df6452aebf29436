//! openraft's own tests of a log and a state machine.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::rig::Cluster;

#[tokio::test]
async fn the_storage_passes_the_suite_of_openraft() {
    let mut template = Cluster::prepare(3, |_| {}).config(0);
    template.new_cluster = false;
    template.log_tail_size_bytes = 0;
    template.wal_segment_size_bytes = 1 << 20;
    let (directory, count) = (tempfile::tempdir().unwrap(), AtomicUsize::new(0));

    Box::pin(replica::storage_suite::run(|| {
        let mut config = template.clone();
        config.data_dir = directory.path().join(count.fetch_add(1, Ordering::Relaxed).to_string());
        config
    }))
    .await;
}
