//! The task that passes the replicated table and direct messages from gossip to the control plane.

use anyhow::Result;

use crate::control::SharedControl;

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let channels = control.with(|control| control.sharing()).await?;
    let (mut replicas, mut messages) =
        (channels.replica.subscribe(), channels.incoming.subscribe());
    replicas.mark_changed();
    loop {
        tokio::select! {
            changed = replicas.changed() => {
                changed?;
                let replica = replicas.borrow_and_update().clone();
                control.with(move |control| control.set_replica(&replica)).await?;
            }
            // Senders repeat the messages that a full queue loses.
            message = messages.recv() => if let Ok((from, text)) = message && !crate::calls::is_call(&text) {
                control.with(move |control| control.receive_message(from, &text)).await?;
            },
        }
    }
}
