//! Calls that show, change and test analysis templates.

use super::actor::principal;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot};
use tonic::Request;
use v1::analysis_templates_server::AnalysisTemplates;
use warren_core::command::{Command, Rejection};
use warren_core::spec::{AnalysisTemplate, FieldError, MetricName};
use warren_wire::convert::{spec, text};
use warren_wire::status::ApiError;
use warren_wire::v1;

impl AnalysisTemplates for Api {
    async fn apply_analysis_template(
        &self,
        request: Request<v1::ApplyAnalysisTemplateRequest>,
    ) -> RpcResult<v1::ApplyAnalysisTemplateResponse> {
        let name = request.get_ref().template.clone().unwrap_or_default().name;
        let apply = |request: v1::ApplyAnalysisTemplateRequest, author: Author| async move {
            let template = parse(request.template)?;

            let state = self.linearizable_read().await?.state;
            for user in state.users_of_template(&template.name) {
                if let Some(service) = state.service_named(&user.name) {
                    self.may_change(&author.principal, service)?;
                }
            }
            self.authorize_secrets(&author.principal, &state, &template.checks).await?;

            let name = template.name.clone();
            let by = author.by.clone();
            let template = Some(Box::new(template));
            self.commit_as(&author, Command::ChangeAnalysisTemplate { name, template, by }).await
        };

        let respond = |written: &Written| {
            let template = written.snapshot.analysis_template(&text("template.name", &name)?)?;
            Ok(v1::ApplyAnalysisTemplateResponse { template: Some(template) })
        };
        self.write("ApplyAnalysisTemplate", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_analysis_templates(
        &self,
        request: Request<v1::ListAnalysisTemplatesRequest>,
    ) -> RpcResult<v1::ListAnalysisTemplatesResponse> {
        self.read("ListAnalysisTemplates", request, |snapshot, _| {
            let templates = snapshot.state.analysis_templates();
            let templates = templates.map(|template| {
                spec::analysis_template(&snapshot.state, template, snapshot.may_deploy)
            });
            Ok(v1::ListAnalysisTemplatesResponse { templates: templates.collect() })
        })
        .await
    }

    async fn get_analysis_template(
        &self,
        request: Request<v1::GetAnalysisTemplateRequest>,
    ) -> RpcResult<v1::GetAnalysisTemplateResponse> {
        self.read("GetAnalysisTemplate", request, |snapshot, request| {
            let template = snapshot.analysis_template(&text("name", &request.name)?)?;
            Ok(v1::GetAnalysisTemplateResponse { template: Some(template) })
        })
        .await
    }

    async fn delete_analysis_template(
        &self,
        request: Request<v1::DeleteAnalysisTemplateRequest>,
    ) -> RpcResult<v1::DeleteAnalysisTemplateResponse> {
        let apply = |request: v1::DeleteAnalysisTemplateRequest, author: Author| async move {
            let name = text("name", &request.name)?;
            let by = author.by.clone();
            let command = Command::ChangeAnalysisTemplate { name, template: None, by };
            self.commit_as(&author, command).await
        };
        let respond = |_: &Written| Ok(v1::DeleteAnalysisTemplateResponse {});
        self.write("DeleteAnalysisTemplate", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn test_analysis_template(
        &self,
        request: Request<v1::TestAnalysisTemplateRequest>,
    ) -> RpcResult<v1::TestAnalysisTemplateResponse> {
        let work = Box::pin(self.test_template(principal(&request), request.into_inner()));
        // A metrics server and a task may each take a few seconds.
        self.call("TestAnalysisTemplate", RESOLVE_CALL_TIMEOUT, work).await
    }
}

impl Snapshot {
    /// Renders one analysis template.
    pub(super) fn analysis_template(
        &self,
        name: &MetricName,
    ) -> Result<v1::AnalysisTemplate, ApiError> {
        let template = self.state.analysis_template(name);
        let template = template.ok_or_else(|| Rejection::NoAnalysisTemplate(name.clone()))?;
        Ok(spec::analysis_template(&self.state, template, self.may_deploy))
    }
}

/// Parses the template in a request.
pub(super) fn parse(
    template: Option<v1::AnalysisTemplate>,
) -> Result<AnalysisTemplate, FieldError> {
    let template = v1::AnalysisTemplate { services: Vec::new(), ..template.unwrap_or_default() };
    let parsed = warren_manifest::parse_analysis_template(warren_manifest::document(&template));
    parsed.map_err(|error| error.within("template"))
}
