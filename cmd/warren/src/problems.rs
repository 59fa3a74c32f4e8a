//! Reads what the list of problems is derived from.

use crate::client::{Client, request};
use crate::error::Result;
use warren_view::problems::ClusterData;
use warren_wire::v1;

/// Reads everything that can need attention.
///
/// # Errors
/// The cluster is unreachable, or the caller may not see all of it.
pub async fn read(client: &Client) -> Result<ClusterData> {
    // Each concurrent call borrows a client of its own.
    let mut services = client.services();
    let mut nodes = client.nodes();
    let mut certificates = client.certificates();
    let (services, nodes, certificates) = tokio::try_join!(
        services.list_services(request(v1::ListServicesRequest {})),
        nodes.list_nodes(request(v1::ListNodesRequest {})),
        certificates.list_certificates(request(v1::ListCertificatesRequest {})),
    )?;

    let jobs = client.jobs().list_jobs(request(v1::ListJobsRequest {})).await?;
    let volumes = client.volumes().list_volumes(request(v1::ListVolumesRequest {})).await?;
    let backups = client.backups().get_backups(request(v1::GetBackupsRequest {})).await?;
    let sources = client.sources().list_sources(request(v1::ListSourcesRequest {})).await?;
    let channels =
        client.notifications().list_channels(request(v1::ListChannelsRequest {})).await?;

    Ok(ClusterData {
        services: services.into_inner().services,
        nodes: nodes.into_inner().nodes,
        certificates: certificates.into_inner().certificates,
        jobs: jobs.into_inner().jobs,
        volumes: volumes.into_inner().volumes,
        state_backup: backups.into_inner().state,
        sources: sources.into_inner().sources,
        channels: channels.into_inner().channels,
    })
}
