//! Refuses the requests that a foreign web page makes a browser send.
//!
//! A cross-site request carries the user's cached password or certificate. With DNS rebinding, a
//! page points its own host name at this port, and the browser then treats both as one origin.

use std::net::IpAddr;

use axum::http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, USER_AGENT, VIA};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};

use super::reply::Refusal;
use super::routes::Right;

// A page can neither set nor remove these headers.
const FETCH_SITE: &str = "sec-fetch-site";
const FETCH_MODE: &str = "sec-fetch-mode";
const FETCH_DEST: &str = "sec-fetch-dest";

/// The rules for `Host`, `Origin` and `Sec-Fetch-Site`.
#[derive(Debug, Default)]
pub(super) struct Sites {
    pub(super) has_tls: bool,
    /// Whether the port listens only on a loopback address.
    pub(super) is_loopback: bool,
    /// The names of this machine and node, which are always served.
    pub(super) own_hosts: Vec<String>,
    /// The configured names. If there are any, names outside both lists are refused.
    pub(super) allowed_hosts: Vec<String>,
}

impl Sites {
    pub(super) fn check(&self, headers: &HeaderMap, right: Right) -> Result<(), Refusal> {
        let forbidden = |text: String| Err(Refusal::new(StatusCode::FORBIDDEN, text));
        let host = text(headers, HOST.as_str()).unwrap_or_default();
        if !self.serves(&host, headers) {
            return forbidden(format!(
                "the host {host:?} is not in admin.allowed_hosts; add it there or use an IP address"
            ));
        }
        let origin = text(headers, ORIGIN.as_str());
        let scheme = if self.has_tls { "https://" } else { "http://" };
        let has_other_origin = origin
            .as_ref()
            .is_some_and(|origin| origin.strip_prefix(scheme) != Some(&host));
        let is_other_site =
            text(headers, FETCH_SITE).map(|site| site != "same-origin" && site != "none");
        let (is_foreign, verb) = match right {
            // A browser sends `Origin` with every POST, and other clients do not. After DNS
            // rebinding it equals `Host`. TLS stops that, because the certificate does not match.
            Right::Alter => {
                let may_be_rebound = origin.is_some() && !self.has_tls && !self.is_trusted(&host);
                let is_foreign = has_other_origin || is_other_site == Some(true) || may_be_rebound;
                (is_foreign, "change")
            }
            // Without TLS there are no credentials to borrow, and CORS hides the response. Behind a
            // reverse proxy `Origin` differs from `Host`, so the browser's own verdict comes first.
            Right::Describe => {
                let is_link = text(headers, FETCH_DEST).is_some_and(|dest| dest == "document");
                let is_foreign = is_other_site.unwrap_or(has_other_origin);
                (self.has_tls && is_foreign && !is_link, "read")
            }
        };
        if is_foreign {
            let origin = origin.as_deref().unwrap_or("another site");
            return forbidden(format!("a web page at {origin} may not {verb} the cluster"));
        }
        Ok(())
    }

    /// Keeps records from a page that has rebound its name, on whatever address the port listens.
    pub(super) fn check_records(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let host = text(headers, HOST.as_str()).unwrap_or_default();
        let is_known = self.is_trusted(&host) || is_listed(&host, &self.own_hosts);
        if is_known || self.has_tls || !is_direct_browser(headers) {
            return Ok(());
        }
        let text =
            format!("to see records, add {host:?} to admin.allowed_hosts or use an IP address");
        Err(Refusal::new(StatusCode::FORBIDDEN, text))
    }

    fn serves(&self, host: &str, headers: &HeaderMap) -> bool {
        if self.is_trusted(host) || is_listed(host, &self.own_hosts) {
            return true;
        }
        let may_be_rebound = self.is_loopback && !self.has_tls && is_direct_browser(headers);
        self.allowed_hosts.is_empty() && !may_be_rebound
    }

    /// Whether DNS cannot move `host`, or the operator vouches for it.
    fn is_trusted(&self, host: &str) -> bool {
        let is_fixed = name_of(host).is_some_and(|name| {
            name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        });
        is_fixed || is_listed(host, &self.allowed_hosts)
    }
}

/// Whether a browser has sent the request straight to an `http://` name, as after DNS rebinding.
///
/// Browsers send `Sec-Fetch-*` only to `https://` and to `localhost` names. That header or `Via`
/// therefore marks a reverse proxy. `X-Forwarded-For` does not, because a page can set it.
fn is_direct_browser(headers: &HeaderMap) -> bool {
    let agent = text(headers, USER_AGENT.as_str()).unwrap_or_default();
    let is_browser = agent.starts_with("Mozilla/") || headers.contains_key(ACCEPT_LANGUAGE);
    is_browser && !headers.contains_key(FETCH_MODE) && !headers.contains_key(VIA)
}

/// Whether the name in `host` is one of `names`. `*.example.com` stands for its subdomains.
fn is_listed(host: &str, names: &[String]) -> bool {
    name_of(host).is_some_and(|name| {
        names.iter().any(|listed| {
            let listed = listed.trim_end_matches('.').to_ascii_lowercase();
            match listed.strip_prefix('*') {
                Some(suffix) => suffix.starts_with('.') && name.ends_with(suffix),
                None => name == listed,
            }
        })
    })
}

/// `host` in lower case, without its port and final dot.
fn name_of(host: &str) -> Option<String> {
    let authority = host.parse::<Authority>().ok()?;
    Some(authority.host().trim_end_matches('.').to_ascii_lowercase())
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    let value = headers.get(name)?;
    Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    /// Whether `sites` admits a request with `host` and the header lines in `more`.
    fn admits(sites: &Sites, right: Right, host: &str, more: &str) -> bool {
        let lines = format!("host: {host}\n{more}");
        let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
        let pairs = pairs.map(|(n, v)| (n.parse::<HeaderName>().unwrap(), v.parse().unwrap()));
        sites.check(&pairs.collect(), right).is_ok()
    }

    #[test]
    fn a_foreign_page_cannot_change_the_cluster_and_tools_can_use_any_host_name() {
        let sites = Sites::default();
        let changes = |host, more: &str| admits(&sites, Right::Alter, host, more);
        assert!(changes("node-1.example:9094", ""));
        for host in ["127.0.0.1:9094", "[::1]:9094", "localhost:9094"] {
            assert!(changes(host, &format!("origin: http://{host}")), "{host}");
        }
        for (host, origin) in [
            ("page.example:9094", "http://page.example:9094"),
            ("127.0.0.1.example", "http://127.0.0.1.example"),
            ("127.0.0.1:9094", "http://127.0.0.1:8080"),
            ("127.0.0.1:9094", "https://page.example"),
            ("127.0.0.1:9094", "null"),
        ] {
            assert!(!changes(host, &format!("origin: {origin}")), "{origin}");
        }
        assert!(!changes("127.0.0.1:9094", "sec-fetch-site: same-site"));
    }

    #[test]
    fn a_rebound_page_cannot_read_an_open_loopback_port() {
        let mut sites = Sites {
            is_loopback: true,
            own_hosts: vec!["Laptop".to_owned()],
            ..Sites::default()
        };
        let (browser, name) = ("user-agent: Mozilla/5.0", "page.example:9094");
        let reads = |host, more: &str| admits(&sites, Right::Describe, host, more);
        assert!(!reads(name, browser));
        assert!(!reads(name, "user-agent: forged\naccept-language: en"));
        assert!(!reads(name, &format!("{browser}\nx-forwarded-for: ::1")));
        assert!(reads(name, "user-agent: Prometheus/3.5.0"));
        assert!(reads(name, &format!("{browser}\nvia: 1.1 proxy")));
        assert!(reads(name, &format!("{browser}\nsec-fetch-mode: cors")));
        for host in ["laptop:9094", "localhost:1", "127.0.0.1:9094"] {
            assert!(reads(host, browser), "{host}");
        }
        sites.is_loopback = false;
        assert!(admits(&sites, Right::Describe, name, browser));
    }

    #[test]
    fn a_rebound_page_cannot_read_records_on_any_address() {
        let reads = |host: &str, agent: &str| {
            let pairs = [(HOST, host), (USER_AGENT, agent)];
            let headers = pairs.map(|(name, value)| (name, value.parse().unwrap()));
            let headers = headers.into_iter().collect();
            Sites::default().check_records(&headers).is_ok()
        };
        assert!(!reads("page.example:9094", "Mozilla/5.0"));
        assert!(reads("10.0.0.1:9094", "Mozilla/5.0") && reads("node.example:9094", "curl/8"));
    }

    #[test]
    fn allowed_hosts_exclude_every_other_name_for_every_client() {
        let sites = Sites {
            allowed_hosts: vec!["admin.example".to_owned(), "*.Rivven.svc".to_owned()],
            ..Sites::default()
        };
        for (host, is_served) in [
            ("ADMIN.example.:9094", true),
            ("node-1.rivven.svc:9094", true),
            ("10.0.0.1:9094", true),
            ("rivven.svc", false),
            ("not-rivven.svc", false),
            ("admin.example.org", false),
            ("", false),
        ] {
            assert_eq!(
                admits(&sites, Right::Describe, host, ""),
                is_served,
                "{host}"
            );
        }
    }

    #[test]
    fn another_site_cannot_use_cached_credentials_but_may_link_to_the_page() {
        let sites = Sites {
            has_tls: true,
            ..Sites::default()
        };
        for (more, may_read, may_change) in [
            ("", true, true),
            ("origin: https://n1:9094", true, true),
            ("origin: http://n1:9094", false, false),
            ("origin: https://page.example", false, false),
            ("sec-fetch-site: cross-site", false, false),
            (
                "sec-fetch-site: same-site\nsec-fetch-dest: iframe",
                false,
                false,
            ),
            (
                "sec-fetch-site: cross-site\nsec-fetch-dest: document",
                true,
                false,
            ),
            (
                "sec-fetch-site: same-origin\norigin: https://proxy",
                true,
                false,
            ),
        ] {
            let admitted =
                [Right::Describe, Right::Alter].map(|r| admits(&sites, r, "n1:9094", more));
            assert_eq!(admitted, [may_read, may_change], "{more}");
        }
    }
}
