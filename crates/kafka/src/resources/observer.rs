//! Tells the program which clients are served and which are refused.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use rivven_coordinator::reports::{Blame, ClientEvent, Service};
use rivven_core_types::Unpoisoned;

use crate::identity::Identity;

/// Maximum number of remembered users.
const MAX_USERS: usize = 4_096;

type Callback = Box<dyn Fn(ClientEvent<'_>) + Send + Sync>;

/// The callback of [`KafkaServer::observe`](crate::KafkaServer::observe), once it is set.
#[derive(Default)]
pub(crate) struct Observer {
    callback: OnceLock<Callback>,
    /// The users who have logged in with a password.
    users: Mutex<BTreeSet<String>>,
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

impl Observer {
    pub(crate) fn set(&self, callback: Callback) {
        drop(self.callback.set(callback));
    }

    pub(crate) fn tell(&self, event: ClientEvent<'_>) {
        if let Some(callback) = self.callback.get() {
            callback(event);
        }
    }

    pub(crate) fn served(&self, client: &Identity, service: Service, subject: &str) {
        self.tell(ClientEvent::Served {
            listener: client.listener(),
            principal: client.principal().as_str(),
            service,
            subject,
        });
    }

    pub(crate) fn logged_in(&self, user: &str) {
        let mut users = self.users.lock().unpoisoned();
        if users.len() < MAX_USERS && !users.contains(user) {
            users.insert(user.to_owned());
        }
    }

    /// Reports a failed login as a user that `exists` or has logged in before. Any other name may be
    /// a password.
    pub(crate) fn login_failed(&self, user: &str, exists: bool) {
        if !exists && !self.users.lock().unpoisoned().contains(user) {
            return;
        }
        self.tell(ClientEvent::Refused {
            blame: Blame::Client,
            what: "logins fail",
            principal: rivven_auth::Principal::user(user).as_str(),
            service: Service::Login,
            subject: "",
            detail: "the audit log has the reason",
            pause: Duration::ZERO,
        });
    }

    /// Reports a connection that was refused or closed. `reason` is its metric label. One that is
    /// not listed counts against the cluster.
    pub(crate) fn closed(&self, listener: &str, reason: &str, detail: &dyn Display) {
        let blame = match reason {
            "certificate_revoked"
            | "connection_rate"
            | "frame_length"
            | "login_failed"
            | "login_timeout"
            | "login_too_long"
            | "malformed"
            | "session_expired"
            | "slow_frame"
            | "slow_reader"
            | "tls_handshake"
            | "unauthenticated"
            | "unsupported_version"
            | "user_deleted"
            | "wrong_protocol" => Blame::Client,
            "evicted" | "isolated" | "login_displaced" | "overloaded" => Blame::Transient,
            _ => Blame::Cluster,
        };
        self.tell(ClientEvent::Refused {
            blame,
            what: &format!("connections to the listener {listener} are closed ({reason})"),
            principal: "",
            service: Service::Other,
            subject: "",
            detail: &detail.to_string(),
            pause: Duration::ZERO,
        });
    }
}
