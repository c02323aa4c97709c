//! Finds the name or address under which others can reach this host. Nothing is sent to find it,
//! except the lookup of the host's own name.

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use rivven_core_types::Arrange as _;

/// How long the lookup of the host's name may take.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// What the operating system knows about this host.
#[derive(Debug, Clone)]
pub(super) struct Host {
    pub(super) name: String,
    /// What the name resolves to.
    pub(super) resolved: Vec<IpAddr>,
    /// The addresses of the interfaces, those of the default route first.
    pub(super) interfaces: Vec<IpAddr>,
}

impl Host {
    pub(super) fn this() -> &'static Self {
        static HOST: OnceLock<Host> = OnceLock::new();
        HOST.get_or_init(|| Self {
            name: name(),
            resolved: resolve(name()),
            interfaces: interfaces(),
        })
    }

    /// The host to advertise for a listener on `wildcard`, and why. `None` if there is only
    /// loopback.
    pub(super) fn advertised(&self, wildcard: IpAddr) -> Option<(String, &'static str)> {
        // A listener on `::` also accepts IPv4.
        let is_usable = |ip: &&IpAddr| match ip {
            IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local() && !ip.is_unspecified(),
            IpAddr::V6(ip) => {
                wildcard.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local()
            }
        };
        // Debian maps the name to 127.0.1.1, which says nothing about what other hosts can resolve.
        let is_loopback = self.resolved.iter().any(IpAddr::is_loopback);
        if !is_loopback && self.resolved.iter().any(|ip| is_usable(&ip)) {
            return Some((self.name.clone(), "this host's name"));
        }
        let address = self.interfaces.iter().find(is_usable)?;
        Some((address.to_string(), "this host's address"))
    }
}

/// The loopback address through which a listener on `wildcard` is reached.
pub(super) fn loopback(wildcard: IpAddr) -> IpAddr {
    match wildcard {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
    }
}

fn resolve(name: String) -> Vec<IpAddr> {
    let (sender, result) = mpsc::channel();
    let lookup = move || drop(sender.send((name.as_str(), 0).to_socket_addrs()));
    // If the thread cannot start, the sender is dropped and the name counts as unresolved.
    drop(std::thread::Builder::new().spawn(lookup));
    let found = result
        .recv_timeout(LOOKUP_TIMEOUT)
        .ok()
        .and_then(Result::ok);
    found
        .into_iter()
        .flatten()
        .map(|address| address.ip())
        .collect()
}

fn interfaces() -> Vec<IpAddr> {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let default = routes.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        fields.next().filter(|_| fields.next() == Some("00000000"))
    });
    let mut all = if_addrs::get_if_addrs().unwrap_or_default();
    all.arrange_by_key(|i| {
        (
            Some(i.name.as_str()) != default,
            !i.is_oper_up(),
            i.ip().is_ipv6(),
        )
    });
    all.iter().map(if_addrs::Interface::ip).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_used_only_if_it_leads_to_a_usable_address() {
        let ips = |list: &str| {
            list.split_whitespace()
                .map(|ip| ip.parse().unwrap())
                .collect()
        };
        for (wildcard, resolved, interfaces, expected) in [
            ("0.0.0.0", "192.0.2.1", "192.0.2.1", Some("box")),
            (
                "0.0.0.0",
                "127.0.1.1",
                "127.0.0.1 192.0.2.1",
                Some("192.0.2.1"),
            ),
            (
                "0.0.0.0",
                "2001:db8::1",
                "2001:db8::1 192.0.2.1",
                Some("192.0.2.1"),
            ),
            ("::", "", "fe80::1 2001:db8::1", Some("2001:db8::1")),
            ("0.0.0.0", "", "127.0.0.1 169.254.0.9", None),
        ] {
            let host = Host {
                name: "box".into(),
                resolved: ips(resolved),
                interfaces: ips(interfaces),
            };
            let found = host.advertised(wildcard.parse().unwrap());
            assert_eq!(found.map(|(host, _)| host).as_deref(), expected);
        }
    }
}
