//! Pages of the lists that grow with the cluster (Google's AIP-158).
//!
//! A page token is the sort key of the last item that was sent. So an item that exists throughout
//! is listed exactly once, whatever else changes between two pages.

use crate::status::ApiError;
use crate::v1;
use prost::Message;
use std::collections::BTreeMap;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{Bytes, StdError};
use tonic::{IntoRequest, Request, Response, Status};

/// The size at which a page ends. Stock clients accept 4 MiB, which leaves room for the largest
/// item.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// The part of a list that a request asks for.
#[derive(Clone, Debug)]
pub struct PageRequest {
    size: usize,
    /// The key after which the page begins.
    after: Option<String>,
}

/// One page of a list.
#[derive(Clone, Debug)]
pub struct Page<M> {
    /// Its items.
    pub items: Vec<M>,
    /// The token of the next page. Empty if this is the last one.
    pub next_page_token: String,
}

impl PageRequest {
    /// Reads the fields `page_size` and `page_token`.
    ///
    /// # Errors
    /// The token isn't one of a response.
    pub fn new(size: u32, token: &str) -> Result<Self, ApiError> {
        let size = if size == 0 { usize::MAX } else { size as usize };
        if token.is_empty() {
            return Ok(Self { size, after: None });
        }

        let key = hex::decode(token).ok().and_then(|key| String::from_utf8(key).ok());
        let invalid = || ApiError::field("page_token", "is not the next_page_token of a response");
        Ok(Self { size, after: Some(key.ok_or_else(invalid)?) })
    }

    /// Sorts `items` by their unique `key`, and renders those of the page.
    pub fn select<T, M: Message>(
        &self,
        items: impl IntoIterator<Item = T>,
        key: impl Fn(&T) -> String,
        render: impl Fn(T) -> M,
    ) -> Page<M> {
        let mut remaining = BTreeMap::new();
        for item in items {
            let key = key(&item);
            if self.after.as_ref().is_none_or(|after| key > *after) {
                remaining.insert(key, item);
            }
        }

        let mut page = Page { items: Vec::new(), next_page_token: String::new() };
        let mut bytes = 0;
        while let Some((key, item)) = remaining.pop_first() {
            let message = render(item);
            bytes += message.encoded_len();
            page.items.push(message);

            let is_full = page.items.len() == self.size || bytes >= PAGE_BYTES_MAX;
            if is_full && !remaining.is_empty() {
                page.next_page_token = hex::encode(key);
                break;
            }
        }
        page
    }
}

/// Gives a client the method `$all`, which calls `$list` for each page and joins the items.
macro_rules! list_all {
    (
        $module:ident::$client:ident,
        $all:ident,
        $list:ident,
        $request:ident,
        $response:ident,
        $items:ident
    ) => {
        impl<T> v1::$module::$client<T>
        where
            T: GrpcService<Body>,
            T::Error: Into<StdError>,
            T::ResponseBody: tonic::codegen::Body<Data = Bytes> + Send + 'static,
            <T::ResponseBody as tonic::codegen::Body>::Error: Into<StdError> + Send,
        {
            /// Reads all pages of the list.
            ///
            /// # Errors
            /// One of the calls has failed.
            pub async fn $all(
                &mut self,
                request: impl IntoRequest<v1::$request>,
            ) -> Result<Response<v1::$response>, Status> {
                let (metadata, extensions, mut message) = request.into_request().into_parts();
                let mut items = Vec::new();
                loop {
                    let request =
                        Request::from_parts(metadata.clone(), extensions.clone(), message.clone());
                    let mut response = self.$list(request).await?;

                    let page = response.get_mut();
                    items.append(&mut page.$items);
                    if page.next_page_token.is_empty() {
                        page.$items = items;
                        return Ok(response);
                    }
                    message.page_token = std::mem::take(&mut page.next_page_token);
                }
            }
        }
    };
}

list_all!(
    services_client::ServicesClient,
    list_all_services,
    list_services,
    ListServicesRequest,
    ListServicesResponse,
    services
);
list_all!(
    tasks_client::TasksClient,
    list_all_tasks,
    list_tasks,
    ListTasksRequest,
    ListTasksResponse,
    tasks
);
list_all!(
    nodes_client::NodesClient,
    list_all_nodes,
    list_nodes,
    ListNodesRequest,
    ListNodesResponse,
    nodes
);
list_all!(
    volumes_client::VolumesClient,
    list_all_volumes,
    list_volumes,
    ListVolumesRequest,
    ListVolumesResponse,
    volumes
);
list_all!(
    volumes_client::VolumesClient,
    list_all_copies,
    list_copies,
    ListCopiesRequest,
    ListCopiesResponse,
    copies
);
list_all!(
    apps_client::AppsClient,
    list_all_apps,
    list_apps,
    ListAppsRequest,
    ListAppsResponse,
    apps
);
list_all!(
    jobs_client::JobsClient,
    list_all_jobs,
    list_jobs,
    ListJobsRequest,
    ListJobsResponse,
    jobs
);
list_all!(
    files_client::FilesClient,
    list_all_files,
    list_files,
    ListFilesRequest,
    ListFilesResponse,
    files
);
list_all!(
    images_client::ImagesClient,
    list_all_images,
    list_images,
    ListImagesRequest,
    ListImagesResponse,
    images
);
list_all!(
    tls_certificates_client::TlsCertificatesClient,
    list_all_certificates,
    list_certificates,
    ListCertificatesRequest,
    ListCertificatesResponse,
    certificates
);
