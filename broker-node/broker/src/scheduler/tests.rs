use std::sync::atomic::{AtomicUsize, Ordering};

use super::runner::SLICES_PER_TURN;
use super::*;

fn owner(tenant: &str) -> Owner {
    Owner::of(Share::of(tenant))
}

/// Uses up a time slice, and yields.
async fn work_for_a_slice() {
    while !is_slice_over() {}
    requeue().await;
}

/// Spawns tasks that never end, and returns the number of slices that they have begun.
fn flood(scheduler: &Scheduler, tenant: &str, tasks: usize) -> Arc<AtomicUsize> {
    let slices = Arc::<AtomicUsize>::default();
    for _ in 0..tasks {
        let slices = slices.clone();
        scheduler.spawn(owner(tenant), async move {
            loop {
                slices.fetch_add(1, Ordering::Relaxed);
                work_for_a_slice().await;
            }
        });
    }
    slices
}

/// Returns how many slices begin before a new task of `tenant` runs.
async fn slices_ahead(scheduler: &Scheduler, tenant: &str, slices: &Arc<AtomicUsize>) -> usize {
    let (sender, receiver) = oneshot::channel();
    let counter = slices.clone();
    let before = slices.load(Ordering::Relaxed);
    scheduler.spawn(owner(tenant), async move { _ = sender.send(counter.load(Ordering::Relaxed)) });
    receiver.await.expect("the task runs") - before
}

#[tokio::test]
async fn a_tenant_waits_for_one_slice_however_many_tasks_another_has() {
    for tasks in [100, 1_000] {
        let scheduler = Scheduler::new();
        let slices = flood(&scheduler, "busy", tasks);
        assert!(slices_ahead(&scheduler, "quiet", &slices).await <= 1);
    }
}

#[tokio::test]
async fn an_interrupted_task_keeps_its_place_for_one_turn() {
    let scheduler = Scheduler::new();
    let slices = flood(&scheduler, "busy", 1);
    assert_eq!(slices_ahead(&scheduler, "busy", &slices).await, usize::from(SLICES_PER_TURN));
}

#[tokio::test]
async fn catching_up_waits_for_the_ready_tasks_of_every_tenant() {
    let scheduler = Scheduler::new();
    let finished = Arc::<AtomicUsize>::default();
    for tenant in ["a", "b", "b", "c"].repeat(100) {
        let finished = finished.clone();
        scheduler.spawn(owner(tenant), async move { _ = finished.fetch_add(1, Ordering::Relaxed) });
    }
    let _ = scheduler.catch_up().await;
    assert_eq!(finished.load(Ordering::Relaxed), 400);
}

#[tokio::test]
async fn a_panic_ends_only_its_task() {
    let scheduler = Scheduler::new();
    scheduler.spawn(owner("a"), async { panic!("this panic is expected") });
    assert_eq!(slices_ahead(&scheduler, "a", &Arc::default()).await, 0);
    assert!(scheduler.tasks.lock().is_empty());
}

#[test]
fn no_wakeup_is_lost_with_any_number_of_threads() {
    for threads in [2, 16] {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).build();
        runtime.expect("a runtime").block_on(async {
            let scheduler = Scheduler::new();
            let (first, mut input) = tokio::sync::mpsc::channel(1);
            for stage in 0..50 {
                let (output, next) = tokio::sync::mpsc::channel(1);
                let mut input = std::mem::replace(&mut input, next);
                scheduler.spawn(owner(["a", "b", "c"][stage % 3]), async move {
                    while let Some(number) = input.recv().await {
                        output.send(number).await.expect("the next stage runs");
                    }
                });
            }
            tokio::spawn(async move {
                for number in 0..200 {
                    first.send(number).await.expect("the first stage runs");
                }
            });
            for number in 0..200 {
                assert_eq!(input.recv().await, Some(number));
            }
        });
    }
}

#[test]
fn tasks_end_with_the_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let resource = Arc::new(());
    let held = resource.clone();
    let _scheduler = runtime.block_on(async {
        let scheduler = Scheduler::new();
        scheduler.spawn(owner("a"), async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        let _ = scheduler.catch_up().await;
        scheduler
    });
    assert_eq!(Arc::strong_count(&resource), 2);
    drop(runtime);
    assert_eq!(Arc::strong_count(&resource), 1);
}

#[test]
fn other_tenants_run_during_long_steps() {
    for threads in [1, 2, 16] {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).build();
        runtime.expect("a runtime").block_on(async {
            let scheduler = Scheduler::new();
            let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
            let end = Arc::new(std::sync::Once::new());
            for _ in 0..100 {
                let inner = scheduler.clone();
                let started = started.clone();
                let end = end.clone();
                scheduler.spawn(owner("busy"), async move {
                    inner.run_long(Share::of("busy"), || {
                        let _ = started.send(());
                        end.wait();
                    });
                });
            }
            drop(started);
            starts.recv().await;
            slices_ahead(&scheduler, "quiet", &Arc::default()).await;
            assert!(starts.len() < 2 * scheduler.threads(), "the busy tenant is paused");
            end.call_once(|| {});
            while starts.recv().await.is_some() {}
            slices_ahead(&scheduler, "busy", &Arc::default()).await;
        });
    }
}
