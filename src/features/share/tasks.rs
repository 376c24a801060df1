//! Calls into tokio that erase the type of the work.
//!
//! tokio's task machinery is compiled again for every closure or future that it is given. These
//! wrappers compile it once, at the cost of an allocation.

use std::any::Any;
use std::io;

use futures_util::future::LocalBoxFuture;
use tokio::task::JoinError;

/// Runs `work` on a thread that may block. Fails if it panics.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let erased: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let result = tokio::task::spawn_blocking(erased).await?;
    Ok(*result.downcast().expect("the result has the type that `work` returns"))
}

/// Runs `work` to completion in a new runtime on this thread.
pub fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    fn run(work: LocalBoxFuture<'_, ()>) -> io::Result<()> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work);
        Ok(())
    }
    let mut result = None;
    run(Box::pin(async { result = Some(work.await) }))?;
    Ok(result.expect("the future has completed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_and_panics_reach_the_caller() {
        assert_eq!(block_on(run_blocking(|| "done")).unwrap().unwrap(), "done");
        assert!(block_on(run_blocking::<()>(|| panic!("failed"))).unwrap().unwrap_err().is_panic());
    }
}
