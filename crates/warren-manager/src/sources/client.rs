//! What the poller needs from the API's release path.

use crate::access::Principal;
use async_trait::async_trait;
use warren_core::objects::source::Declaration;
use warren_core::spec::{AppName, Image, PinnedImage, PullPolicy};
use warren_wire::status::ApiError;
use warren_wire::v1;

/// The commit that a source is releasing.
pub struct SourceCommit {
    /// The source's `seq` when the poll began. The release is refused if the source has changed
    /// since.
    pub seq: u64,
    /// What the commit declares.
    pub declaration: Declaration,
    /// Whether a user has confirmed that the commit may delete services.
    pub is_confirmed: bool,
}

/// The calls through which the poller releases commits.
#[async_trait]
pub trait ReleaseClient: Send + Sync {
    /// Resolves an image to its digest.
    ///
    /// # Errors
    /// The image doesn't exist, or no node can look it up.
    async fn pin_image(&self, image: &Image, pull: PullPolicy) -> Result<PinnedImage, ApiError>;

    /// The `Volumes` and the `Healthcheck` of an image, as a JSON object.
    ///
    /// # Errors
    /// The image can't be read.
    async fn read_image_config(
        &self,
        app: &AppName,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Result<String, ApiError>;

    /// Previews the release of a commit, including the services that it would orphan.
    ///
    /// # Errors
    /// The cluster would refuse the release.
    async fn plan_commit(
        &self,
        request: v1::ReleaseRequest,
        principal: &Principal,
        commit: SourceCommit,
    ) -> Result<v1::PlanReleaseResponse, ApiError>;

    /// Starts the release of a commit.
    ///
    /// # Errors
    /// The release is refused, or can't be written.
    async fn release_commit(
        &self,
        request: v1::ReleaseRequest,
        principal: &Principal,
        commit: SourceCommit,
    ) -> Result<(), ApiError>;

    /// Marks a commit as applied without a release, because it declares the same as the last one.
    ///
    /// # Errors
    /// The change is refused, or can't be written.
    async fn record_commit(
        &self,
        app: &AppName,
        principal: &Principal,
        commit: SourceCommit,
    ) -> Result<(), ApiError>;
}
