//! Lets one user read the topics with a prefix, and nothing else.
use rivven_auth::Operation::{Read, Write};
use rivven_auth::ResourceType::Topic;
use rivven_auth::{Acl, AclSet, PatternType, Permission, Principal};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let billing = Principal::user("billing");
    let (prefix, allow) = (PatternType::Prefixed, Permission::Allow);
    let acl = Acl::new(Topic, "orders-", prefix, billing.clone(), "*", Read, allow)?;
    let acls = AclSet::from_iter([acl]);
    let host = "192.0.2.7".parse()?;
    assert!(acls.allows(&billing, host, Read, Topic, "orders-eu"));
    assert!(!acls.allows(&billing, host, Write, Topic, "orders-eu"));
    Ok(())
}
