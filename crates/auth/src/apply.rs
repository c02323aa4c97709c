//! Applies a security command.

use rivven_core_types::{Arrange as _, LogIndex};

use crate::acl::{Acl, AclFilter};
use crate::command::{SecurityCommand, SecurityRequest, SecurityResult};
use crate::error::SecurityError;
use crate::limits::{
    MAX_ACLS, MAX_BOOTSTRAP_CREDENTIALS, MAX_CHANGES, MAX_DELETED_BYTES, MAX_QUOTA_ENTITIES,
    MAX_USERS, check_count,
};
use crate::state::SecurityState;
use crate::user::{ScramCredential, ScramMechanism, User};

impl SecurityState {
    /// Returns the state after applying the request at log index `index`, and the result. Each call
    /// must have a higher index than the one before.
    ///
    /// The state machine calls this after it has checked the metadata level, and the node epoch of
    /// [`SecurityCommand::SetEndpoints`]. Call it directly for a broker that has no Raft log.
    pub fn applying(
        &self,
        index: LogIndex,
        request: SecurityRequest,
    ) -> Result<(Self, SecurityResult), SecurityError> {
        let mut next = self.clone();
        if self.has_applied(&request.id) {
            return Ok((next, SecurityResult::Repeated));
        }
        request.command.validate()?;
        let result = next.execute(index, request.command)?;
        check_count("ACLs in a cluster", next.acls().len(), MAX_ACLS)?;
        check_count("users in a cluster", next.user_count(), MAX_USERS)?;
        let (quotas, credentials) = (next.quotas().len(), next.bootstrapped_count());
        check_count("entities with quotas", quotas, MAX_QUOTA_ENTITIES)?;
        check_count(
            "bootstrap credentials",
            credentials,
            MAX_BOOTSTRAP_CREDENTIALS,
        )?;
        next.offer_seed(request.seed);
        next.remember_request(index, request.id);
        Ok((next, result))
    }

    /// After an error, the state must be discarded.
    fn execute(
        &mut self,
        index: LogIndex,
        command: SecurityCommand,
    ) -> Result<SecurityResult, SecurityError> {
        match command {
            SecurityCommand::CreateAcls(acls) => acls.into_iter().for_each(|a| self.add_acl(a)),
            SecurityCommand::DeleteAcls(filters) => {
                let selected = self.select(&filters)?;
                selected.iter().flatten().for_each(|a| self.remove_acl(a));
                return Ok(SecurityResult::AclsDeleted(selected));
            }
            SecurityCommand::AlterUser { name, set, delete } => {
                self.alter_user(index, &name, set, &delete)?;
            }
            SecurityCommand::AlterQuotas(all) => all.into_iter().for_each(|q| self.set_quota(q)),
            SecurityCommand::SetEndpoints {
                broker, endpoints, ..
            } => self.set_endpoints(broker, endpoints),
            SecurityCommand::Bootstrap {
                name,
                mut credentials,
            } => {
                let listed: Vec<_> = credentials.iter().map(ScramCredential::mechanism).collect();
                credentials.retain(|credential| !self.is_bootstrapped(&name, credential));
                // A new password replaces the old one entirely, so also delete the old credentials
                // of the mechanisms that the new password lacks.
                let user = self.user(&name).filter(|_| !credentials.is_empty());
                let old = user.iter().flat_map(|user| &user.credentials);
                let old = old.map(ScramCredential::mechanism);
                let obsolete: Vec<_> = old.filter(|m| !listed.contains(m)).collect();
                for credential in &credentials {
                    self.mark_bootstrapped(&name, credential);
                }
                self.alter_user(index, &name, credentials, &obsolete)?;
            }
        }
        Ok(SecurityResult::Done)
    }

    /// Returns the ACLs that each filter selects.
    fn select(&self, filters: &[AclFilter]) -> Result<Vec<Vec<Acl>>, SecurityError> {
        let mut selected = vec![Vec::new(); filters.len()];
        let (mut count, mut bytes) = (0, 0);
        for acl in self.acls().iter() {
            for (filter, list) in filters.iter().zip(&mut selected) {
                if filter.matches(acl) {
                    (count, bytes) = (count + 1, bytes + acl.text_bytes());
                    check_count("ACLs in one deletion", count, MAX_CHANGES)?;
                    check_count("bytes of ACLs in one deletion", bytes, MAX_DELETED_BYTES)?;
                    list.push(acl.clone());
                }
            }
        }
        Ok(selected)
    }

    fn alter_user(
        &mut self,
        index: LogIndex,
        name: &str,
        set: Vec<ScramCredential>,
        delete: &[ScramMechanism],
    ) -> Result<(), SecurityError> {
        let mut user = self.user(name).cloned().unwrap_or_else(|| User {
            name: name.into(),
            id: index.get(),
            credentials: Vec::new(),
        });
        if let Some(&mechanism) = delete.iter().find(|m| user.credential(**m).is_none()) {
            let user = name.to_owned();
            return Err(SecurityError::UnknownCredential { user, mechanism });
        }
        let is_changed = |m| delete.contains(&m) || set.iter().any(|new| new.mechanism() == m);
        user.credentials.retain(|old| !is_changed(old.mechanism()));
        user.credentials.extend(set);
        user.credentials.arrange_by_key(ScramCredential::mechanism);
        self.put_user(user);
        Ok(())
    }
}
