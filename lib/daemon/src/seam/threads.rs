//! The threads of a role: workers for its traffic, and one thread for the work that must not wait behind it.

use std::io;
use std::num::NonZeroUsize;
use std::thread;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// Most workers. No node has more processors.
pub const WORKERS_MAX: u16 = 999;

/// What a process does. It decides the default number of workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// The calls of one pod. A cluster has thousands of such processes, and one worker needs the least CPU for a call.
    OnePod,
    /// The flows between clusters. A flow and its tunnel wake each other for every message, which costs more
    /// between threads. Replicas add capacity.
    Link,
    /// The public calls or the queries of a whole cluster.
    Cluster,
    /// No calls.
    Control,
}

impl Duty {
    /// The default on a machine, or within a CPU limit, of so many `cores`.
    #[must_use]
    pub fn default_workers(self, cores: usize) -> usize {
        cores.clamp(
            1,
            match self {
                Self::OnePod | Self::Link => 1,
                Self::Cluster => 8,
                Self::Control => 4,
            },
        )
    }
}

/// The runtime of a process. One worker is the calling thread itself, which saves the handovers between threads.
///
/// # Errors
/// The system has no threads or files left.
pub fn runtime(duty: Duty, workers: Option<u16>) -> io::Result<Runtime> {
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);

    match workers.map_or_else(|| duty.default_workers(cores), usize::from) {
        0 | 1 => Builder::new_current_thread().enable_all().build(),
        workers => Builder::new_multi_thread()
            .worker_threads(workers)
            .enable_all()
            .build(),
    }
}

/// Runs probes, metrics and the compilation of policies. The default has no thread, and runs them beside all other tasks.
#[derive(Debug, Clone, Default)]
pub struct ControlThread(Option<Handle>);

impl ControlThread {
    /// Starts the thread. It runs until the process ends.
    ///
    /// # Errors
    /// The system has no threads or files left.
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();

        let thread = thread::Builder::new().name("control".to_owned());
        thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(Self(Some(handle)))
    }

    /// Runs `work` there, until it ends or this future is dropped. Its panic continues here.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let Some(handle) = &self.0 else {
            return work.await;
        };

        match AbortOnDropHandle::new(handle.spawn(work)).await {
            Ok(result) => result,
            // The thread never ends, so only a panic gets here.
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn sidecars_and_gateways_have_one_worker_on_any_node() {
        let duties = [Duty::OnePod, Duty::Link, Duty::Control, Duty::Cluster];
        let defaults = |cores| duties.map(|duty| duty.default_workers(cores));

        assert_eq!(defaults(1), [1, 1, 1, 1]);
        assert_eq!(defaults(2), [1, 1, 2, 2]);
        assert_eq!(defaults(64), [1, 1, 4, 8]);
    }

    #[test]
    fn a_setting_replaces_the_default() {
        let workers = |setting| runtime(Duty::OnePod, setting).unwrap().metrics().num_workers();

        assert_eq!([None, Some(3)].map(workers), [1, 3]);
    }

    #[tokio::test]
    async fn control_work_runs_while_the_only_worker_is_busy() {
        let control = ControlThread::start().unwrap();
        let (done, is_done) = mpsc::channel();

        let mut work = Box::pin(control.run(async move { done.send(()) }));
        work.as_mut().now_or_never();

        assert_eq!(is_done.recv_timeout(Duration::from_secs(60)), Ok(()));
    }
}
