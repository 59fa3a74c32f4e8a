//! Calls that add, list, try and delete notification channels.

use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult};
use crate::leader::notifications::{send, test_message};
use crate::wall_clock::wall_now;
use tonic::Request;
use v1::notifications_server::Notifications;
use warren_core::State;
use warren_core::command::{Command, Rejection};
use warren_core::objects::notification::{Channel, ChannelKind, NotificationChange};
use warren_core::objects::service::Actor;
use warren_core::spec::ChannelName;
use warren_outbound::notify::{DeliveryError, Destination};
use warren_wire::convert::text;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

impl Notifications for Api {
    async fn add_channel(
        &self,
        request: Request<v1::AddChannelRequest>,
    ) -> RpcResult<v1::AddChannelResponse> {
        let apply = |request, author| self.check_and_add_channel(request, author);
        let respond = |_: &Written| Ok(v1::AddChannelResponse {});
        self.write("AddChannel", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn delete_channel(
        &self,
        request: Request<v1::DeleteChannelRequest>,
    ) -> RpcResult<v1::DeleteChannelResponse> {
        let apply = |request: v1::DeleteChannelRequest, author: Author| async move {
            let change = NotificationChange::Remove(text("name", &request.name)?);
            let by = author.by.clone();
            self.commit_as(&author, Command::ChangeNotifications { change, by }).await
        };
        let respond = |_: &Written| Ok(v1::DeleteChannelResponse {});
        self.write("DeleteChannel", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_channels(
        &self,
        request: Request<v1::ListChannelsRequest>,
    ) -> RpcResult<v1::ListChannelsResponse> {
        self.read("ListChannels", request, |snapshot, _| {
            Ok(v1::ListChannelsResponse { channels: render_channels(&snapshot.state) })
        })
        .await
    }

    async fn test_channel(
        &self,
        request: Request<v1::TestChannelRequest>,
    ) -> RpcResult<v1::TestChannelResponse> {
        self.call("TestChannel", CALL_TIMEOUT, Box::pin(self.try_channel(request.into_inner())))
            .await
    }
}

impl Api {
    async fn check_and_add_channel(
        &self,
        request: v1::AddChannelRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let kind = parse_kind(request.kind())?;
        let v1::AddChannelRequest { name, url, password, to, from, skip_check, .. } = request;
        let name: ChannelName = text("name", &name)?;
        let destination = Destination { kind, url, password, to, from };
        let host = destination.validate().map_err(|error| ApiError::field(error.field, &error))?;

        // The command checks this too, but only after the test message has gone out.
        let state = self.linearizable_read().await?.state;
        if state.channels().contains_key(&name) {
            return Err(Rejection::ChannelTaken(name).into());
        }

        let mut delivered = None;
        if !skip_check {
            let hint = "nothing was stored; to add the channel without trying it, add --skip-check";
            let sent = destination.send(&test_message(&state)).await;
            sent.map_err(|error| undelivered(error).hint(hint))?;
            delivered = Some(wall_now());
        }

        let destination = self.manager.secrets.seal_destination(&name, &destination)?;
        let channel = Channel { kind, host, destination, delivered, failure: None };
        let change = NotificationChange::Add(name, channel);
        let by = author.by.clone();
        self.commit_as(&author, Command::ChangeNotifications { change, by }).await
    }

    async fn try_channel(
        &self,
        request: v1::TestChannelRequest,
    ) -> Result<v1::TestChannelResponse, ApiError> {
        let name: ChannelName = text("name", &request.name)?;
        let state = self.linearizable_read().await?.state;
        if !state.channels().contains_key(&name) {
            return Err(Rejection::NoChannel(name).into());
        }

        let sent = send(&state, &self.manager.secrets, &name, &test_message(&state)).await;
        let failure = sent.as_ref().err().map(|error| error.why.clone());
        let change = NotificationChange::Attempted { channel: name, done: None, failure };
        self.commit(Command::ChangeNotifications { change, by: Actor::warren() }).await?;

        sent.map_err(undelivered)?;
        Ok(v1::TestChannelResponse {})
    }
}

/// Includes the server's response, since only administrators send tests.
fn undelivered(error: DeliveryError) -> ApiError {
    let message = match error.response {
        Some(response) => format!("{} ({response})", error.why),
        None => error.why,
    };
    ApiError::new(Code::FailedPrecondition, message)
}

pub(super) fn render_channels(state: &State) -> Vec<v1::Channel> {
    let render = |(name, channel): (&ChannelName, &Channel)| {
        let queued = state.queued_messages(name).map_or(0, |queue| queue.len());
        v1::Channel {
            name: name.to_string(),
            kind: render_kind(channel.kind).into(),
            host: channel.host.clone(),
            delivered_unix_ms: channel.delivered.map(|at| at.0),
            failure: channel.failure.clone().unwrap_or_default(),
            queued: u32::try_from(queued).unwrap_or(u32::MAX),
        }
    };
    state.channels().iter().map(render).collect()
}

fn parse_kind(kind: v1::ChannelKind) -> Result<ChannelKind, ApiError> {
    match kind {
        v1::ChannelKind::Slack => Ok(ChannelKind::Slack),
        v1::ChannelKind::Ntfy => Ok(ChannelKind::Ntfy),
        v1::ChannelKind::Json => Ok(ChannelKind::Json),
        v1::ChannelKind::Email => Ok(ChannelKind::Email),
        v1::ChannelKind::Heartbeat => Ok(ChannelKind::Heartbeat),
        v1::ChannelKind::Unspecified => Err(ApiError::field("kind", "is missing")),
    }
}

const fn render_kind(kind: ChannelKind) -> v1::ChannelKind {
    match kind {
        ChannelKind::Slack => v1::ChannelKind::Slack,
        ChannelKind::Ntfy => v1::ChannelKind::Ntfy,
        ChannelKind::Json => v1::ChannelKind::Json,
        ChannelKind::Email => v1::ChannelKind::Email,
        ChannelKind::Heartbeat => v1::ChannelKind::Heartbeat,
    }
}
