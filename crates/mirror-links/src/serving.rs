//! Serves the requests that the nodes send each other.

use rivven_core_types::{Bytes, RpcError};

use crate::host::Node;
use crate::messages::{CoordinatorRequest, Request, decode, response};
use crate::{cuts, planning, reopening, running, sink, summary, verifying};

pub(crate) async fn serve(node: &Node, body: &[u8]) -> Result<Bytes, RpcError> {
    match decode(body)? {
        Request::Probe(settings, to) => response(to, planning::probe(node, &settings).await),
        Request::Logs(ids, to) => response(to, Ok(sink::logs::of_leader(node, ids).await)),
        Request::Progress(link, to) => response(to, Ok(summary::of_leader(node, link))),
        Request::Verify((link, run), to) => {
            response(to, verifying::of_leader(node, link, run).await)
        }
        Request::Ends(ids, to) => response(to, Ok(cuts::ends_of_leader(node, ids).await)),
        Request::Gaps(ids, to) => response(to, sink::gaps::of_node(node, &ids)),
        Request::Coordinator(_) if !node.is_group_coordinator() => {
            Err(RpcError::Refused("not the group coordinator".to_owned()))
        }
        Request::Coordinator(request) => match request {
            CoordinatorRequest::Add {
                name,
                settings,
                is_dry_run,
                to,
            } => response(to, planning::add(node, name, &settings, is_dry_run).await),
            CoordinatorRequest::Links(to) => response(to, summary::all(node)),
            CoordinatorRequest::Status(name, to) => {
                response(to, summary::current(node, &name).await)
            }
            CoordinatorRequest::Promote(name, to) => {
                response(to, running::promote(node, &name, None).await)
            }
            CoordinatorRequest::PromoteTopics(name, patterns, to) => {
                response(to, running::promote(node, &name, Some(&patterns)).await)
            }
            CoordinatorRequest::FailOverAtCut(name, to) => {
                response(to, running::fail_over_at_cut(node, &name).await)
            }
            CoordinatorRequest::Reopen {
                name,
                what,
                is_dry_run,
                to,
            } => response(to, reopening::reopen(node, &name, what, is_dry_run).await),
            CoordinatorRequest::Cut(to) => response(to, cuts::take(node).await),
            CoordinatorRequest::Resync {
                name,
                topic,
                partition,
                to,
            } => response(to, running::resync(node, &name, &topic, partition).await),
        },
    }
}
