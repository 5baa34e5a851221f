//! The loads that use all cores. tokio has no channel for several consumers, and its documentation
//! recommends async-channel.

use squall_bench_harness::{CHANNEL_CAPACITY, CONTENDERS, Load, Measured, Measuring, PRODUCERS};
use std::sync::Arc;
use tokio::task::JoinHandle;

pub async fn run(load: Load, count: u64) -> Option<Measured> {
    let measuring = Measuring::begin();
    match load {
        Load::SpawnTree => assert_eq!(join(tree(count)).await, count),
        Load::ContendedMutex => {
            contend(tokio::sync::Mutex::new(0u64), |counter| async move {
                for _ in 0..count / CONTENDERS {
                    *counter.lock().await += 1;
                }
            })
            .await;
        }
        Load::ContendedStdMutex => {
            contend(std::sync::Mutex::new(0u64), |counter| async move {
                for _ in 0..count / CONTENDERS {
                    *counter.lock().expect("not poisoned") += 1;
                }
            })
            .await;
        }
        Load::ManyToMany => many_to_many(count / PRODUCERS).await,
        _ => return None,
    }
    Some(measuring.end(count))
}

async fn join<T>(task: JoinHandle<T>) -> T {
    task.await.expect("a benchmark does not panic")
}

fn tree(leaves: u64) -> JoinHandle<u64> {
    tokio::spawn(async move {
        if leaves <= 1 {
            return leaves;
        }
        let [left, right] = [leaves / 2, leaves - leaves / 2].map(tree);
        join(left).await + join(right).await
    })
}

async fn contend<M, F>(mutex: M, task: impl Fn(Arc<M>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mutex = Arc::new(mutex);
    let tasks: Vec<_> = (0..CONTENDERS).map(|_| tokio::spawn(task(Arc::clone(&mutex)))).collect();
    for task in tasks {
        join(task).await;
    }
}

async fn many_to_many(each: u64) {
    let (sender, receiver) = async_channel::bounded(CHANNEL_CAPACITY);
    let mut consumers = Vec::new();
    for _ in 0..PRODUCERS {
        let (sender, receiver) = (sender.clone(), receiver.clone());
        tokio::spawn(async move {
            for number in 0..each {
                sender.send(number).await.expect("connected");
            }
        });
        consumers.push(tokio::spawn(async move {
            let mut received = 0;
            while receiver.recv().await.is_ok() {
                received += 1;
            }
            received
        }));
    }
    drop(sender);
    let mut received: u64 = 0;
    for consumer in consumers {
        received += join::<u64>(consumer).await;
    }
    assert_eq!(received, each * PRODUCERS);
}
