//! Tells `status` about refused tokens, and whether they point to the node or to one client.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rivven_coordinator::reports::{self, ClientEvent, Service};
use rivven_health::Incidents;
use rivven_kafka::security::Principal;

use super::rules::{Refusal, Rules, Stage, unchecked_part};

#[derive(Debug)]
pub(super) struct Blame {
    incidents: Incidents,
    /// Whether a token has shown that the settings are right.
    has_accepted: AtomicBool,
}

impl Blame {
    pub(super) const fn new(incidents: Incidents) -> Self {
        Self {
            incidents,
            has_accepted: AtomicBool::new(false),
        }
    }

    pub(super) fn accepted(&self) {
        self.has_accepted.store(true, Ordering::Relaxed);
        self.incidents.set_token_refusal(None);
    }

    pub(super) fn refused(&self, rules: &Rules, token: &str, (stage, reason): Refusal) {
        let claims = unchecked_part(token, 1);
        if self.points_to_node(stage, claims["iss"] == rules.issuer) {
            self.incidents.set_token_refusal(Some(reason));
        }
        // After these checks the signature is verified, so the name is true.
        if matches!(stage, Stage::Time | Stage::Claims)
            && let Ok(user) = rules.user(&claims)
        {
            self.incidents.client(ClientEvent::Refused {
                blame: reports::Blame::Client,
                what: "logins with a token fail",
                principal: Principal::user(user).as_str(),
                service: Service::Login,
                subject: "",
                detail: reason,
                pause: Duration::ZERO,
            });
        }
    }

    fn points_to_node(&self, stage: Stage, has_our_issuer: bool) -> bool {
        let may_be_misconfigured = !self.has_accepted.load(Ordering::Relaxed);
        match stage {
            Stage::Form | Stage::Time => false,
            Stage::Claims => may_be_misconfigured,
            Stage::Algorithm | Stage::Key | Stage::Signature => {
                may_be_misconfigured || has_our_issuer
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn once_a_token_was_accepted_only_the_providers_keys_can_lock_everybody_out() {
        let blame = Blame::new(Incidents::default());
        let refusals = [
            (Stage::Time, true),
            (Stage::Claims, true),
            (Stage::Key, false),
            (Stage::Key, true),
        ];
        let judge = || refusals.map(|(stage, is_ours)| blame.points_to_node(stage, is_ours));
        assert_eq!(judge(), [false, true, true, true]);
        blame.accepted();
        assert_eq!(judge(), [false, false, false, true]);
    }
}
