//! The requests about one link.

use hyper::StatusCode;
use rivven_coordinator::mirroring::LinkStatus;
use serde::de::DeserializeOwned;

use super::args::Named;
use crate::admin_client::{AdminClient, AdminError};
use crate::failure::Failure;

pub(super) struct Link {
    pub(super) client: AdminClient,
    pub(super) name: String,
}

impl Link {
    pub(super) fn of(named: &Named) -> Result<Self, Failure> {
        Ok(Self {
            client: named.admin.client()?,
            name: named.name.clone(),
        })
    }

    pub(super) fn path(&self, route: &str, parameters: &[(&str, String)]) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("link", &self.name)
            .extend_pairs(parameters);
        format!("/mirrors{route}?{}", query.finish())
    }

    pub(super) fn status(&self) -> Result<LinkStatus, Failure> {
        self.client.get_json(&self.path("", &[])).map_err(explain)
    }

    pub(super) fn post<T: DeserializeOwned>(
        &self,
        route: &str,
        parameters: &[(&str, String)],
    ) -> Result<T, Failure> {
        let body = self
            .client
            .post(&self.path(route, parameters))
            .map_err(explain)?;
        serde_json::from_str(&body)
            .map_err(|error| Failure::Failed(format!("cannot read the response: {error}")))
    }
}

pub(super) fn explain(error: AdminError) -> Failure {
    match error {
        AdminError::Refused {
            status: StatusCode::NOT_FOUND,
            ..
        } => Failure::Failed("that node runs a version that has no mirroring".to_owned()),
        error => error.into(),
    }
}
