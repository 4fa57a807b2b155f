//! Runs `async` functions in virtual time, so that a procedure of many steps reads like the server's.
//!
//! A task suspends with one [`Demand`], and the simulator resumes it. A task on a node stands still
//! while the node is paused, and is dropped at its current `await` when the process ends.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use engine::{Answer, Event};
use testing::Rng;

use super::{Happening, Sim, Violation, Wait, true_wall_ms};

/// How long a task waits for a response.
const TIMEOUT_US: u64 = 1_000_000;
/// How often a task looks whether something that it waits for has happened.
pub(super) const POLL_US: u64 = 30_000;

/// Identifies one suspension of a task, so that a late response or timeout resumes no later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wakeup(u64);

type Action = Box<dyn FnOnce(&mut Sim)>;
type Request = Box<dyn FnOnce(Wait) -> Event<Wait>>;

enum Demand {
    Run(Action),
    Sleep(u64),
    /// The action runs at the moment when a read succeeds.
    Ask(usize, Request, Option<Action>),
}

/// What the running task and the simulator share.
struct Shared {
    rng: RefCell<Rng>,
    now_us: Cell<u64>,
    wall_ms: Cell<u64>,
    is_chaos: Cell<bool>,
    demand: Cell<Option<Demand>>,
    reply: Cell<Option<Answer>>,
}

struct Suspended {
    future: Pin<Box<dyn Future<Output = ()>>>,
    /// The node and its lifetime. `None` for a task outside the cluster.
    process: Option<(usize, u64)>,
    on_readable: Option<Action>,
    reply: Option<Answer>,
}

pub(super) struct Tasks {
    shared: Rc<Shared>,
    suspended: BTreeMap<Wakeup, Suspended>,
    suspensions: u64,
}

impl Tasks {
    pub(super) fn new(seed: u64) -> Self {
        let shared = Shared {
            rng: RefCell::new(Rng::new(seed)),
            now_us: Cell::new(0),
            wall_ms: Cell::new(0),
            is_chaos: Cell::new(true),
            demand: Cell::new(None),
            reply: Cell::new(None),
        };
        Self { shared: Rc::new(shared), suspended: BTreeMap::new(), suspensions: 0 }
    }
}

/// A task's access to the simulator.
#[derive(Clone)]
pub(super) struct Task(Rc<Shared>);

impl Task {
    pub(super) fn below(&self, bound: u64) -> u64 {
        self.0.rng.borrow_mut().below(bound)
    }

    pub(super) fn choose<T: Copy>(&self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.0.rng.borrow_mut().index(items.len())])
    }

    pub(super) fn now_us(&self) -> u64 {
        self.0.now_us.get()
    }

    /// The wall clock of the task's node, which is wrong. Outside the cluster it is right.
    pub(super) fn wall_ms(&self) -> u64 {
        self.0.wall_ms.get()
    }

    pub(super) fn is_chaos(&self) -> bool {
        self.0.is_chaos.get()
    }

    /// Whether to inject a fault that occurs once in `times`, until the cluster is healed.
    pub(super) fn fails(&self, times: u64) -> bool {
        self.is_chaos() && self.below(times) == 0
    }

    async fn suspend(&self, demand: Demand) {
        let mut demand = Some(demand);
        poll_fn(|_| {
            let Some(demand) = demand.take() else { return Poll::Ready(()) };
            self.0.demand.set(Some(demand));
            Poll::Pending
        })
        .await;
    }

    /// Runs `action` on the simulator. No time passes, and no other event happens.
    pub(super) async fn with<T: 'static>(&self, action: impl FnOnce(&mut Sim) -> T + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let sender = Rc::clone(&result);
        self.suspend(Demand::Run(Box::new(move |sim| sender.set(Some(action(sim)))))).await;
        result.take().expect("the action has run")
    }

    pub(super) async fn sleep(&self, micros: u64) {
        self.suspend(Demand::Sleep(micros)).await;
    }

    /// The delay of a message, or of a thread that is not scheduled.
    pub(super) async fn delay(&self) {
        let most = if self.fails(20) { 400_000 } else { 3_000 };
        self.sleep(self.below(most)).await;
    }

    /// Sends a request to the core of `node`. `None` after a timeout.
    pub(super) async fn ask(
        &self,
        node: usize,
        request: impl FnOnce(Wait) -> Event<Wait> + 'static,
    ) -> Option<Answer> {
        self.suspend(Demand::Ask(node, Box::new(request), None)).await;
        self.0.reply.take()
    }

    /// Reads linearizably: `look` runs as soon as the state of `node` is current.
    pub(super) async fn read<T: 'static>(
        &self,
        node: usize,
        look: impl FnOnce(&mut Sim) -> Option<T> + 'static,
    ) -> Option<T> {
        let result = Rc::new(Cell::new(None));
        let sender = Rc::clone(&result);
        let request = Box::new(|wait| Event::Read(vec![wait]));
        let action: Action = Box::new(move |sim| sender.set(look(sim)));
        self.suspend(Demand::Ask(node, request, Some(action))).await;
        result.take()
    }

    /// Runs `handler` on any node, as a client's request would. `None` if the
    /// response is lost or late, in which case the handler may still be running.
    pub(super) async fn call<T: 'static>(
        &self,
        handler: impl AsyncFnOnce(&Self, usize) -> Option<T> + 'static,
    ) -> Option<T> {
        self.delay().await;
        let running = self.with(|sim| {
            let nodes = (0..sim.nodes.len()).filter(|node| !sim.lacks_credentials(*node));
            nodes.filter(|node| sim.nodes[*node].core.is_some()).collect::<Vec<_>>()
        });
        let node = self.choose(&running.await);
        let response = Rc::new(Cell::new(None));
        if let Some(node) = node {
            let sender = Rc::clone(&response);
            let serve = async move |task| sender.set(handler(&task, node).await);
            self.with(move |sim| sim.spawn(Some(node), serve)).await;
        }
        for _ in 0..TIMEOUT_US / POLL_US {
            self.sleep(POLL_US).await;
            if Rc::strong_count(&response) == 1 {
                break;
            }
        }
        response.take().filter(|_| !self.fails(4))
    }
}

impl Sim {
    /// A handle for whichever task is running.
    pub(super) fn task(&self) -> Task {
        Task(Rc::clone(&self.tasks.shared))
    }

    /// Starts a task in the current process of `node`, or outside the cluster.
    pub(super) fn spawn(&mut self, node: Option<usize>, run: impl AsyncFnOnce(Task) + 'static) {
        let task = self.task();
        let future = Box::pin(async move { run(task).await });
        let process = node.map(|node| (node, self.nodes[node].lifetime));
        self.suspend_task(Suspended { future, process, on_readable: None, reply: None }, 0);
    }

    fn suspend_task(&mut self, task: Suspended, micros: u64) -> Wakeup {
        let tasks = &mut self.tasks;
        tasks.suspensions += 1;
        let wakeup = Wakeup(tasks.suspensions);
        tasks.suspended.insert(wakeup, task);
        self.later(micros, Happening::Task(wakeup));
        wakeup
    }

    pub(super) fn resume_task(&mut self, wakeup: Wakeup) -> Result<(), Violation> {
        let Some(mut task) = self.tasks.suspended.remove(&wakeup) else { return Ok(()) };
        if let Some((node, lifetime)) = task.process {
            if !self.lives(node, lifetime) {
                return Ok(());
            }
            if self.nodes[node].paused {
                self.suspend_task(task, POLL_US);
                return Ok(());
            }
        }
        let shared = Rc::clone(&self.tasks.shared);
        shared.now_us.set(self.now);
        let skew_ms = task.process.map_or(0, |(node, _)| self.nodes[node].skew_ms);
        shared.wall_ms.set(true_wall_ms(self.now).strict_add_signed(skew_ms));
        shared.is_chaos.set(self.chaos);
        shared.reply.set(task.reply.take());
        while task.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            match shared.demand.take().expect("a task awaits only its demands") {
                Demand::Run(action) => {
                    action(self);
                    if let Some(why) = self.wrong.take() {
                        return Err(Violation(why));
                    }
                }
                Demand::Sleep(micros) => {
                    self.suspend_task(task, micros);
                    break;
                }
                Demand::Ask(node, request, on_readable) => {
                    task.on_readable = on_readable;
                    let wakeup = self.suspend_task(task, TIMEOUT_US);
                    if self.is_running(node) {
                        self.event(node, request(Wait::Task(wakeup)))?;
                    }
                    break;
                }
            }
        }
        Ok(())
    }

    pub(super) fn task_answered(&mut self, wakeup: Wakeup, answer: Answer) {
        let Some(task) = self.tasks.suspended.get_mut(&wakeup) else { return };
        let action = task.on_readable.take().filter(|_| answer == Answer::Readable);
        task.reply = Some(answer);
        if let Some(action) = action {
            action(self);
        }
        self.later(0, Happening::Task(wakeup));
    }
}
