//! Starts tasks of tokio behind a box. tokio compiles thousands of lines for each type that it is given, and this gives it few.

use std::any::Any;
use std::pin::Pin;

use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// Boxes a future for a `JoinSet` or a `TaskTracker`.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask(spawn_erased(Box::new(|| Box::new(work()))), std::marker::PhantomData)
}

fn spawn_erased(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

/// The result of [`spawn_blocking`]. The work goes on if this is dropped.
#[derive(Debug)]
pub struct BlockingTask<T>(JoinHandle<Output>, std::marker::PhantomData<fn() -> T>);

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut std::task::Context<'_>) -> std::task::Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map_ok(|output| *output.downcast().expect("its work returns this type"))
    }
}
