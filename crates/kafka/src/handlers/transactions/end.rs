//! EndTxn.

use kafka_protocol::ResponseError as Kafka;
use rivven_core_types::transaction::{Protocol, TransactionError};

use super::{ask, code_of, outcome, protocol, require_write};
use crate::broker::error::BrokerError;
use crate::handlers::authorized::Refused;
use crate::handlers::{Context, Handled, Reply};
use crate::protocol::api::Call;
use crate::protocol::requests::EndTxnRequest;
use crate::protocol::writer::Writer;

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: EndTxnRequest,
) -> Handled {
    let (id, producer, protocol) = (&request.id, request.producer, protocol(call));
    let allowed = require_write(&context.rights(call), id);
    let is_stale = allowed.is_ok()
        && !request.deletes
        && protocol == Protocol::V1
        && !(context.admission.endings).admit(id, producer, context.client.serial);
    let result = match allowed {
        Err(denied) => Err(denied.into()),
        Ok(()) if is_stale => Err(Refused {
            code: Kafka::CoordinatorNotAvailable.code(),
            message: "the producer has moved to a newer connection".to_owned(),
        }),
        Ok(()) if request.deletes => {
            let resource = format!("TransactionalId:{id}");
            let change = context.begin_change("delete_transactional_id", resource, "");
            let deleted = ask(&context, call, id, |service, id| async move {
                let deleted = service.delete(&id).await;
                change.finish(deleted.as_ref().err().map(|error| match error {
                    TransactionError::Unavailable => BrokerError::Unavailable,
                    _ => BrokerError::InvalidRequest,
                }));
                deleted.map(|()| producer)
            });
            deleted.await
        }
        Ok(()) => {
            let asked = ask(&context, call, id, |service, id| async move {
                service.end(&id, producer, protocol, request.outcome).await
            });
            asked.await
        }
    };
    let mut out = Writer::new(call);
    out.not_throttled().i16(code_of(&result));
    if protocol == Protocol::V2 {
        match &result {
            Ok(next) => out.i64(next.id.get()).i16(next.epoch.get()),
            Err(_) => out.i64(-1).i16(-1),
        };
    }
    Ok(Reply {
        // Close the connection after a stale EndTxn. A client that still uses it repeats the
        // request on a new connection, and succeeds.
        close: is_stale,
        ..Reply::write(out.finish()?, outcome(&context, id, &result))
    })
}
