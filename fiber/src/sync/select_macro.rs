//! The `select!` macro. It expands to the functions of `select.rs`.

/// Waits for one of several operations and runs its arm. The other operations have no effect.
///
/// | arm | waits for | `result` matches |
/// |---|---|---|
/// | `recv(receiver) -> result => code` | any channel | what `recv` or `changed` returns |
/// | `send(sender, value) -> result => code` | space in a channel | what `send` returns |
/// | `join(handle) -> result => code` | a fiber or a member | what `join` returns |
/// | `finished(handle) => code` | the same, but keeps the handle | |
/// | `join_next(set) -> result => code` | [a set](crate::JoinSet) | what `join_next` returns |
/// | `cancelled(token) => code` | a [`CancellationToken`](crate::CancellationToken) | |
/// | `tick(ticker) -> result => code` | a [`Ticker`](crate::sync::Ticker) | the tick's time |
/// | `readable(socket) -> result => code` | [input](crate::sync::readable) | `io::Result<()>` |
/// | `writable(socket) -> result => code` | [space](crate::sync::writable) | `io::Result<()>` |
///
/// `send` evaluates its value, and `join` consumes its variable, only if its arm runs. The value
/// should be quick to compute: on a channel of capacity 0, a receiver already waits for it,
/// whatever its timeout. An interruption of the caller is the macro's error, never an arm's. The
/// choice among ready operations varies fairly.
///
/// A guard, `, if condition` before the `=>`, disables an arm: its operands are not evaluated. With
/// all arms disabled, only the last arm or an interruption ends the wait.
///
/// The last arm may be
/// - `timeout(duration) => code`, run if none becomes ready in time;
/// - `default => code`, run if none is possible now.
///
/// All arms have one type `R`. The macro yields `R` with `default`, else `Result<R, Interrupt>`.
/// `break` and `?` in an arm act on the enclosing code.
///
/// ```
/// use squall_fiber::sync::{bounded, oneshot, select};
/// use std::time::Duration;
///
/// let (jobs, queue) = bounded(1);
/// let (stop, stopped) = oneshot();
/// let worker = squall_fiber::spawn(move || {
///     let mut sum = 0;
///     loop {
///         select! {
///             recv(queue) -> job => sum += job.unwrap_or(0),
///             recv(stopped) -> _ => break sum,
///             timeout(Duration::from_secs(3600)) => panic!("nothing to do"),
///         }
///         .unwrap();
///     }
/// });
/// jobs.send(1).unwrap();
/// jobs.send(2).unwrap();
/// while !jobs.is_empty() {
///     squall_fiber::yield_now();
/// }
/// stop.send(()).unwrap();
/// assert_eq!(worker.join().unwrap(), 3);
///
/// // The channel has space for one job, so the other stays in the backlog.
/// let (jobs, _queue) = bounded(1);
/// let mut backlog = vec![4, 3];
/// loop {
///     select! {
///         send(jobs, backlog.pop().unwrap()) -> sent, if !backlog.is_empty() => sent.unwrap(),
///         default => break,
///     }
/// }
/// assert_eq!(backlog, [4]);
/// ```
#[macro_export]
macro_rules! select {
    ($($arms:tt)+) => {
        $crate::__select!(@parse [] $($arms)+)
    };
}

/// Implements [`select!`].
#[doc(hidden)]
#[macro_export]
macro_rules! __select {
    // Parse the arms.
    (@parse [$($arms:tt)*] timeout($timeout:expr) => $code:expr $(,)?) => {
        $crate::__select!(@make { timeout ($timeout) $code } [0] [] $($arms)*)
    };
    (@parse [$($arms:tt)*] default => $code:expr $(,)?) => {
        $crate::__select!(@make { default $code } [0] [] $($arms)*)
    };
    (@parse [$($arms:tt)*]) => {
        $crate::__select!(@make { wait } [0] [] $($arms)*)
    };
    (@parse $arms:tt $kind:ident $args:tt -> $result:pat $(, if $guard:expr)? => $($rest:tt)+) => {
        $crate::__select!(@code $arms { $kind $args [$($guard)?] ; $result } $($rest)+)
    };
    (@parse $arms:tt cancelled $args:tt $(, if $guard:expr)? => $($rest:tt)+) => {
        $crate::__select!(@code $arms { cancelled $args [$($guard)?] ; () } $($rest)+)
    };
    (@parse $arms:tt finished $args:tt $(, if $guard:expr)? => $($rest:tt)+) => {
        $crate::__select!(@code $arms { finished $args [$($guard)?] ; () } $($rest)+)
    };
    (@code [$($arms:tt)*] { $($head:tt)* } $code:block, $($rest:tt)*) => {
        $crate::__select!(@parse [$($arms)* { $($head)* => $code }] $($rest)*)
    };
    (@code [$($arms:tt)*] { $($head:tt)* } $code:block $($rest:tt)*) => {
        $crate::__select!(@parse [$($arms)* { $($head)* => $code }] $($rest)*)
    };
    (@code [$($arms:tt)*] { $($head:tt)* } $code:expr $(, $($rest:tt)*)?) => {
        $crate::__select!(@parse [$($arms)* { $($head)* => $code }] $($($rest)*)?)
    };

    // A join waits with a borrow, so that the other arms keep the handle.
    (@make $last:tt $number:tt $made:tt
        { join ($handle:ident) $guard:tt ; $result:pat => $code:expr } $($rest:tt)*) => {
        $crate::__select!(@make $last $number $made
            { finished ($handle) $guard ; () => match $handle.join() { $result => $code } }
            $($rest)*)
    };
    // A send waits for a permit, so that the other arms keep the value.
    (@make $last:tt $number:tt $made:tt
        { send ($sender:expr, $value:expr) $guard:tt ; $result:pat => $code:expr }
        $($rest:tt)*) => {
        $crate::__select!(@make $last $number $made
            { reserve ($sender) $guard ; permit => {
                // A statement of its own, so that the value's temporaries end before the code.
                let sent = permit.send($value);
                match sent { $result => $code }
            } }
            $($rest)*)
    };

    // Bind and number each operation. Hygiene keeps the names apart.
    (@make $last:tt [$($number:tt)*] [$($made:tt)*]
        { $kind:ident $args:tt [$($guard:expr)?] ; $result:pat => $code:expr } $($rest:tt)*) => {{
        let mut operation = match true $(&& $guard)? {
            true => Some($crate::__select!(@operation $kind $args)),
            false => None,
        };
        $crate::__select!(@make $last [$($number)* + 1]
            [$($made)* { operation ; ($($number)*) ; $result => $code }] $($rest)*)
    }};
    (@operation recv($receiver:expr)) => { ($receiver).receiving() };
    (@operation reserve($sender:expr)) => { ($sender).reserving() };
    (@operation finished($handle:expr)) => { ($handle).finishing() };
    (@operation join_next($set:expr)) => { ($set).joining_next() };
    (@operation cancelled($token:expr)) => { ($token).waiting() };
    (@operation tick($ticker:expr)) => { ($ticker).ticking() };
    (@operation readable($descriptor:expr)) => { $crate::sync::readable(&$descriptor) };
    (@operation writable($descriptor:expr)) => { $crate::sync::writable(&$descriptor) };

    // Wait, then run the selected arm.
    (@make { wait } $_count:tt [$($made:tt)*]) => {{
        let selected = $crate::__select!(@call select [] $($made)*);
        $crate::__select!(@take selected.ok() ; $($made)*);
        // Every arm may diverge.
        #[allow(unreachable_code)]
        let outcome = match selected {
            Ok(selected) => Ok($crate::__select!(@run selected ; $($made)*)),
            Err(interrupt) => Err::<_, $crate::Interrupt>(interrupt),
        };
        outcome
    }};
    (@make { timeout ($timeout:expr) $late:expr } $_count:tt [$($made:tt)*]) => {{
        let selected = $crate::__select!(@call select_timeout [$timeout] $($made)*);
        $crate::__select!(@take selected.ok() ; $($made)*);
        #[allow(unreachable_code)]
        let outcome = match selected {
            Ok(selected) => Ok($crate::__select!(@run selected ; $($made)*)),
            Err($crate::sync::WaitError::TimedOut) => Ok($late),
            Err($crate::sync::WaitError::Cancelled) => Err($crate::Interrupt::Cancelled),
            Err($crate::sync::WaitError::DeadlineExceeded) => {
                Err($crate::Interrupt::DeadlineExceeded)
            }
        };
        outcome
    }};
    (@make { default $otherwise:expr } $_count:tt [$($made:tt)*]) => {{
        let selected = $crate::__select!(@call try_select [] $($made)*);
        $crate::__select!(@take selected ; $($made)*);
        match selected {
            Some(selected) => $crate::__select!(@run selected ; $($made)*),
            None => $otherwise,
        }
    }};
    (@call $function:ident [$($timeout:expr)?] $({ $operation:ident $($_rest:tt)* })*) => {
        $crate::sync::$function(
            &mut [$(&mut $operation as &mut dyn $crate::sync::Operation),*] $(, $timeout)?
        )
    };
    // Ends the borrows of all channels before the code runs: it may drop them.
    (@take $selected:expr ; $({ $operation:ident ; $number:expr ; $($_arm:tt)* })*) => {
        $(let $operation =
            $operation.filter(|_| $selected == Some($number)).map(|it| it.finish());)*
    };
    (@run $selected:ident ;
        $({ $operation:ident ; $number:expr ; $result:pat => $code:expr })*) => {
        match $selected {
            $(number if number == $number => match $operation {
                Some($result) => $code,
                None => unreachable!("the operation that was done has a result"),
            },)*
            _ => unreachable!("one of the operations was done"),
        }
    };
}
