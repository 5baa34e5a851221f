//! The command table. Routing, limits, ACL categories, `COMMAND`, `HELP` and `docs/commands.md`
//! derive from it. CONTRIBUTING.md lists the steps to add a command. This is a row:
//!
//! ```text
//! 43 @1 "strlen" 2 "string" [READONLY FAST] [one(1, PEEK)] read(string::strlen)
//!     => "key" "Counts the bytes of a string.";
//! ```
//!
//! | column | meaning |
//! |---|---|
//! | `43` | The number in the log. A new command takes the highest one in this file plus 1. |
//! | `@1` | The [feature level](squall_api::features) that added it. |
//! | `"strlen"` | The name, in lower case. Rows are sorted by it. |
//! | `2` | The number of arguments, with the name. `-2` means at least 2. |
//! | `"string"` | The group; see `group.rs`. |
//! | `[READONLY FAST]` | The flags; see `flags.rs`. |
//! | `[one(1, PEEK)]` | Where the keys are, and the access to them; see below this header. |
//! | `read(..)` | One or more actions; see the next table. |
//! | `"key"` | The syntax: `[optional]`, `<group>`, `...` to repeat, a bar between alternatives. |
//! | `"Counts .."` | The summary, as one sentence. |
//!
//! A released number or level never changes. A command that uses keys has `READONLY` or `WRITE`,
//! and also `DENYOOM` if it may add data. Subcommands are rows named `"parent|child"`, in braces
//! after their parent's summary.
//!
//! | action | meaning |
//! |---|---|
//! | `read(f, c)` | `f(args, c)` returns a `Query`, which runs outside the log if it can. |
//! | `write(f, c)` | `f(args, c)` returns an `Update`, which runs in the log. |
//! | `leveled_read(f)`, `leveled_write(f)` | `f(args, level)` parses as that feature level does. |
//! | `newer(g)` | `g(args)` finds the options of level 6 that `f` parses only when it runs. |
//! | `local(Name)` | The connection runs [`Local`]`::Name`; scripts use `read` or `write`. |
//! | `acl(Kind)` | It needs more than access to its keys; see `Needs` in `acl/needs.rs`. |
//! | `reach(Kind)` | It uses more than its keys, which matters with partitions; see [`Reach`]. |
//! | `cost(Kind)` | Scripts are charged by [`ScriptCost`]`::Kind` for work that nothing counts. |
//!
//! `f` is in the file for its type, in the shape that `prelude.rs` describes. The optional
//! constants `c` let several rows share one function.

use squall_api::features::{LEVEL, USERS};

use super::data_types::bloom::Items::{Many, One};
use super::data_types::geo::Form;
use super::data_types::json::scalars::Operation::{Add, Multiply, Power};
use super::data_types::list::IfAbsent;
use super::data_types::set::Operation::{Diff, Inter, Union};
use super::data_types::sorted_set::By::{Lex, Rank, Score};
use super::data_types::sorted_set::Mode;
use super::data_types::string::Sign;
use super::data_types::{
    array, bitmap, bloom, collection, geo, hash, hyperloglog, json, list, set, sorted_set, stream,
    string,
};
use super::keyspace::database::Scope;
use super::keyspace::expiry::{EX, EXAT, PX, PXAT};
use super::keyspace::key::IfPresent;
use super::keyspace::{
    database, debug, dump, eviction, expiry, key, object, range, revision, slots, sort, version,
};
use super::local::Topic::{Channel, Pattern, Shard};
use super::local::{ClusterCommand, Local, SentinelCommand};
use super::spec::{Action, first_word};
use super::{Flags, Group, KeySpec, Merge, Reach, ScriptCost, Search, Spec, flag};
use super::{across, partition, put_back, script, server, transaction, users};
use crate::store::types::Direction::{Forward, Reverse};
use crate::store::types::End::{Left, Right};
use crate::store::types::{Array, Hash, List, Set, SortedSet, Stream};

// The usual kinds of access to a key, in the words of Redis's key specifications.

/// Returns or compares the value.
const GET: &str = "RO access";
/// Returns only facts about the key, such as its length.
const PEEK: &str = "RO";
/// Only adds to the value.
const ADD: &str = "RW insert";
/// Changes the value without returning it.
const EDIT: &str = "RW update";
/// Removes from the value without returning it.
const DEL: &str = "RW delete";
/// Removes from the value, and returns what it removes.
const POP: &str = "RW access delete";
/// Changes the value, and returns some of it.
const SWAP: &str = "RW access update";
/// Replaces the value without reading it.
const PUT: &str = "OW update";

/// The key at argument `start`. The name is argument 0.
const fn one(start: usize, access: &'static str) -> KeySpec {
    many(start, start as i64, 1, access)
}

/// Every `step`th argument from `start` to `last`, which is -1 for the last argument.
const fn many(start: usize, last: i64, step: usize, access: &'static str) -> KeySpec {
    KeySpec { start, search: Search::Range { last, step }, access }
}

/// The number of keys at `start`, and then the keys.
const fn counted(start: usize, access: &'static str) -> KeySpec {
    KeySpec { start, search: Search::Counted, access }
}

/// The number of keys at `start`, and then each key with its value.
const fn counted_pairs(start: usize, access: &'static str) -> KeySpec {
    KeySpec { start, search: Search::CountedPairs, access }
}

/// The key after `keyword`, which is at `start` or later.
const fn after(start: usize, keyword: &'static str, access: &'static str) -> KeySpec {
    KeySpec { start, search: Search::After(keyword), access }
}

/// The keys between `STREAMS` and the ids.
const fn streams(start: usize, access: &'static str) -> KeySpec {
    KeySpec { start, search: Search::Streams, access }
}

/// Builds the [`Action`] of a row. `local` must be last.
macro_rules! action {
    () => { Action::NONE };
    (acl($needs:ident) $($rest:tt)*) => {
        Action { acl: super::acl::Needs::$needs, ..action!($($rest)*) }
    };
    (read $call:tt $($rest:tt)*) => { action!(query $call $($rest)*) };
    (write $call:tt $($rest:tt)*) => { action!(update $call $($rest)*) };
    (leveled_read $call:tt $($rest:tt)*) => { action!(leveled query $call $($rest)*) };
    (leveled_write $call:tt $($rest:tt)*) => { action!(leveled update $call $($rest)*) };
    (leveled $field:ident($parse:path $(, $with:expr)*) $($rest:tt)*) => {
        Action {
            check: |args| $parse(args, LEVEL $(, $with)*).map(drop),
            has_newer_option: |args| {
                $parse(args, USERS $(, $with)*).is_err() && $parse(args, LEVEL $(, $with)*).is_ok()
            },
            $field: Some(|db, args| $parse(args, db.store.level() $(, $with)*)?(db)),
            ..action!($($rest)*)
        }
    };
    (newer($test:path) $($rest:tt)*) => {
        Action { has_newer_option: $test, ..action!($($rest)*) }
    };
    (reach($($variant:tt)*) $($rest:tt)*) => {
        Action { reach: Reach::$($variant)*, ..action!($($rest)*) }
    };
    (cost($($variant:tt)*) $($rest:tt)*) => {
        Action { script_cost: ScriptCost::$($variant)*, ..action!($($rest)*) }
    };
    (local($($variant:tt)*)) => {
        Action { local: Some(Local::$($variant)*), ..Action::NONE }
    };
    ($field:ident($parse:path $(, $with:expr)*) $($rest:tt)*) => {
        Action {
            check: |args| $parse(args $(, $with)*).map(drop),
            $field: Some(|db, args| $parse(args $(, $with)*)?(db)),
            ..action!($($rest)*)
        }
    };
}

/// Builds rows. `$inherited` are the flags that they get from their parent.
macro_rules! table {
    (inherit $inherited:expr; $(
        $number:literal @$level:literal $name:literal $arity:literal $group:literal
        [$($flag:ident)*] $keys:tt
        $($kind:ident $call:tt)* => $syntax:literal $summary:literal $({ $($subcommands:tt)* })?;
    )*) => {
        &[$(Spec {
            number: $number,
            level: $level,
            name: $name,
            word: first_word($name),
            arity: $arity,
            group: Group::named($group),
            flags: $inherited $(.union(flag::$flag))*,
            keys: &$keys,
            action: action!($($kind $call)*),
            syntax: $syntax,
            summary: $summary,
            subcommands: table! {
                inherit Flags::NONE $(.union(flag::$flag))*.inherited(); $($($subcommands)*)?
            },
        }),*]
    };
    ($($rows:tt)*) => { table! { inherit Flags::NONE; $($rows)* } };
}

pub(super) static COMMANDS: &[Spec] = table! {
    64 @4 "acl" -2 "server" [] [] => "" "Manages users." {
        65 @4 "acl|cat" -2 "server" [NOSCRIPT] [] local(AclCat)
            => "[categoryname]" "Lists the categories, or the commands of one.";
        376 @5 "acl|deluser" -3 "server" [ADMIN NOSCRIPT REVEALS] []
            reach(Shared) write(users::delete)
            local(AclDeluser)
            => "username ..." "Deletes users and ends their connections.";
        377 @5 "acl|dryrun" -4 "server" [ADMIN NOSCRIPT REVEALS] [] local(AclDryrun)
            => "username command [arg ...]" "Tests whether a user may run a command.";
        378 @5 "acl|genpass" -2 "server" [NOSCRIPT] [] local(AclGenpass)
            => "[bits]" "Generates a password.";
        379 @5 "acl|getuser" 3 "server" [ADMIN NOSCRIPT REVEALS] [] local(AclGetuser)
            => "username" "Describes a user.";
        66 @4 "acl|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        380 @5 "acl|list" 2 "server" [ADMIN NOSCRIPT REVEALS] [] local(AclList)
            => "" "Lists the users with their rules.";
        381 @5 "acl|load" 2 "server" [ADMIN NOSCRIPT REVEALS] [] local(AclNoFile)
            => "" "Fails: the cluster stores its users.";
        382 @5 "acl|log" -2 "server" [ADMIN NOSCRIPT CATCH_UP REVEALS] [] local(AclLog)
            => "[count|RESET]" "Lists this node's latest denials.";
        383 @5 "acl|save" 2 "server" [ADMIN NOSCRIPT REVEALS] [] local(AclNoFile)
            => "" "Fails: the cluster stores its users.";
        384 @5 "acl|setuser" -3 "server" [ADMIN NOSCRIPT REVEALS] [] reach(Shared) write(users::set)
            local(AclSetuser) => "username [rule ...]" "Creates or changes a user on all nodes.";
        385 @5 "acl|usage" 3 "server" [ADMIN NOSCRIPT CATCH_UP REVEALS] []
            reach(Cluster(Merge::Sum)) read(users::memory)
            local(AclUsage)
            => "username" "Shows a user's memory, and its connections and refusals on this node.";
        386 @5 "acl|users" 2 "server" [ADMIN NOSCRIPT REVEALS] [] local(AclUsers)
            => "" "Lists the users.";
        67 @4 "acl|whoami" 2 "server" [NOSCRIPT] [] local(AclWhoami)
            => "" "Names the user of the connection.";
    };
    1 @1 "append" 3 "string" [WRITE DENYOOM FAST] [one(1, ADD)] write(string::append)
        => "key value" "Appends to a string.";
    448 @6 "arcount" 2 "array" [READONLY FAST] [one(1, GET)] read(collection::len::<Array>)
        => "key" "Counts the values of an array.";
    449 @6 "ardel" -3 "array" [WRITE FAST] [one(1, DEL)] write(array::ardel)
        => "key index ..." "Deletes the values at indexes.";
    450 @6 "ardelrange" -4 "array" [WRITE] [one(1, DEL)] write(array::ardelrange)
        => "key <start end> ..." "Deletes the values in ranges.";
    451 @6 "arget" 3 "array" [READONLY FAST] [one(1, GET)] read(array::arget)
        => "key index" "Returns the value at an index.";
    452 @6 "argetrange" 4 "array" [READONLY] [one(1, GET)] read(array::argetrange)
        => "key start end" "Returns a range, with nil for each empty index.";
    453 @6 "argrep" -6 "array" [READONLY LINEAR] [one(1, GET)] read(array::argrep)
        => "key start end <EXACT text|MATCH text|GLOB pattern|RE regex> ... [AND|OR] \
            [LIMIT limit] [WITHVALUES] [NOCASE]" "Searches the values in a range.";
    454 @6 "arinfo" -2 "array" [READONLY LINEAR] [one(1, GET)] read(array::arinfo)
        => "key [FULL]" "Describes an array.";
    455 @6 "arinsert" -3 "array" [WRITE DENYOOM FAST] [one(1, EDIT)] write(array::arinsert)
        => "key value ..." "Sets values from the next index on, and advances it.";
    456 @6 "arlastitems" -3 "array" [READONLY] [one(1, GET)] read(array::arlastitems)
        => "key count [REV]" "Returns the values before the next index.";
    457 @6 "arlen" 2 "array" [READONLY FAST] [one(1, GET)] read(array::arlen)
        => "key" "Returns the highest index plus 1.";
    458 @6 "armget" -3 "array" [READONLY FAST] [one(1, GET)] read(array::armget)
        => "key index ..." "Returns the values at indexes.";
    459 @6 "armset" -4 "array" [WRITE DENYOOM FAST] [one(1, EDIT)] write(array::armset)
        => "key <index value> ..." "Sets the values at indexes.";
    460 @6 "arnext" 2 "array" [READONLY FAST] [one(1, GET)] read(array::arnext)
        => "key" "Returns the index of the next insertion.";
    461 @6 "arop" -5 "array" [READONLY LINEAR] [one(1, GET)] read(array::arop)
        => "key start end <SUM|MIN|MAX|AND|OR|XOR|MATCH value|USED>"
        "Reduces a range to a number.";
    462 @6 "arring" -4 "array" [WRITE DENYOOM LINEAR] [one(1, EDIT)] write(array::arring)
        => "key size value ..." "Inserts values into a ring of a size.";
    463 @6 "arscan" -4 "array" [READONLY] [one(1, GET)] read(array::arscan)
        => "key start end [LIMIT limit]" "Returns the values in a range, with their indexes.";
    464 @6 "arseek" 3 "array" [WRITE FAST] [one(1, EDIT)] write(array::arseek)
        => "key index" "Sets the index of the next insertion.";
    465 @6 "arset" -4 "array" [WRITE DENYOOM FAST] [one(1, EDIT)] write(array::arset)
        => "key index value ..." "Sets values at consecutive indexes.";
    68 @4 "asking" 1 "cluster" [FAST ACL_CONNECTION] [] local(Cluster(ClusterCommand::Asking))
        => "" "Does nothing: no slot migrates.";
    69 @4 "auth" -2 "connection" [NOSCRIPT FAST NO_AUTH ALLOW_BUSY] [] local(Auth)
        => "[username] password" "Authenticates.";
    565 @7 "bf.add" 3 "bf" [WRITE DENYOOM] [one(1, ADD)] write(bloom::add, One)
        => "key item" "Adds an item to a Bloom filter.";
    566 @7 "bf.card" 2 "bf" [READONLY FAST] [one(1, GET)] read(bloom::inspect::card)
        => "key" "Counts the items of a Bloom filter.";
    567 @7 "bf.debug" 2 "bf" [READONLY FAST] [one(1, GET)] read(bloom::inspect::debug)
        => "key" "Describes each layer of a Bloom filter.";
    568 @7 "bf.exists" 3 "bf" [READONLY FAST] [one(1, GET)] read(bloom::exists, One)
        => "key item" "Tests whether a Bloom filter may have an item.";
    569 @7 "bf.info" -2 "bf" [READONLY FAST] [one(1, GET)] read(bloom::inspect::info)
        => "key [CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION]" "Describes a Bloom filter.";
    570 @7 "bf.insert" -4 "bf" [WRITE DENYOOM] [one(1, ADD)] write(bloom::insert)
        => "key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] \
            ITEMS item ..."
        "Adds items to a Bloom filter, and may create it.";
    571 @7 "bf.loadchunk" 4 "bf" [WRITE DENYOOM] [one(1, EDIT)] write(bloom::inspect::loadchunk)
        => "key iterator data" "Restores a reply of BF.SCANDUMP.";
    572 @7 "bf.madd" -3 "bf" [WRITE DENYOOM] [one(1, ADD)] write(bloom::add, Many)
        => "key item ..." "Adds items to a Bloom filter.";
    573 @7 "bf.mexists" -3 "bf" [READONLY FAST] [one(1, GET)] read(bloom::exists, Many)
        => "key item ..." "Tests which items a Bloom filter may have.";
    574 @7 "bf.reserve" -4 "bf" [WRITE DENYOOM] [one(1, ADD)] write(bloom::reserve)
        => "key error_rate capacity [EXPANSION expansion] [NONSCALING]" "Creates a Bloom filter.";
    575 @7 "bf.scandump" 3 "bf" [READONLY FAST] [one(1, GET)] read(bloom::inspect::scandump)
        => "key iterator" "Returns a Bloom filter in chunks.";
    70 @4 "bgrewriteaof" 1 "server" [ADMIN NOSCRIPT CATCH_UP] []
        local(Bgrewriteaof)
        => "" "Starts a snapshot on this node.";
    71 @4 "bgsave" -1 "server" [ADMIN NOSCRIPT CATCH_UP] [] local(Bgsave)
        => "[SCHEDULE|CANCEL]" "Starts a snapshot on this node.";
    72 @4 "bitcount" -2 "bitmap" [READONLY LINEAR] [one(1, GET)]
        newer(bitmap::lacks_end) read(bitmap::bitcount)
        => "key [start [end [BYTE|BIT]]]" "Counts the bits that are 1.";
    73 @4 "bitfield" -2 "bitmap" [WRITE DENYOOM] [one(1, "RW update access")]
        acl(WriteIfChange) write(bitmap::bitfield)
        => "key [GET type offset|SET type offset value|INCRBY type offset step\
            |OVERFLOW <WRAP|SAT|FAIL> ...]"
        "Reads and changes integers within a string.";
    74 @4 "bitfield_ro" -2 "bitmap" [READONLY FAST] [one(1, GET)] read(bitmap::bitfield_ro)
        => "key [GET encoding offset ...]" "Reads integers within a string.";
    75 @4 "bitop" -4 "bitmap" [WRITE DENYOOM LINEAR] [one(2, PUT), many(3, -1, 1, GET)]
        leveled_write(bitmap::bitop)
        => "<AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE> destination key ..."
        "Combines strings bit by bit.";
    76 @4 "bitpos" -3 "bitmap" [READONLY LINEAR] [one(1, GET)] read(bitmap::bitpos)
        => "key bit [start [end [BYTE|BIT]]]" "Finds the first 0 or 1.";
    77 @4 "blmove" 6 "list" [WRITE DENYOOM BLOCKING WAS_NOSCRIPT] [one(1, POP), one(2, ADD)]
        write(list::lmove)
        => "source destination <LEFT|RIGHT> <LEFT|RIGHT> timeout" "As LMOVE, or waits.";
    78 @4 "blmpop" -5 "list" [WRITE BLOCKING] [counted(2, POP)]
        write(collection::blocking_multi_pop::<List>)
        => "timeout numkeys key ... <LEFT|RIGHT> [COUNT count]" "As LMPOP, or waits.";
    79 @4 "blpop" -3 "list" [WRITE BLOCKING WAS_NOSCRIPT] [many(1, -2, 1, POP)]
        write(collection::blocking_pop::<List>, Left)
        => "key ... timeout" "Takes the head of a list, or waits.";
    80 @4 "brpop" -3 "list" [WRITE BLOCKING WAS_NOSCRIPT] [many(1, -2, 1, POP)]
        write(collection::blocking_pop::<List>, Right)
        => "key ... timeout" "Takes the tail of a list, or waits.";
    81 @4 "brpoplpush" 4 "list" [WRITE DENYOOM BLOCKING WAS_NOSCRIPT] [one(1, POP), one(2, ADD)]
        write(list::lmove) => "source destination timeout" "As RPOPLPUSH, or waits.";
    82 @4 "bzmpop" -5 "sorted-set" [WRITE BLOCKING] [counted(2, POP)]
        write(collection::blocking_multi_pop::<SortedSet>)
        => "timeout numkeys key ... <MIN|MAX> [COUNT count]" "As ZMPOP, or waits.";
    83 @4 "bzpopmax" -3 "sorted-set" [WRITE BLOCKING FAST WAS_NOSCRIPT] [many(1, -2, 1, POP)]
        write(collection::blocking_pop::<SortedSet>, Right)
        => "key ... timeout" "Takes the highest member, or waits.";
    84 @4 "bzpopmin" -3 "sorted-set" [WRITE BLOCKING FAST WAS_NOSCRIPT] [many(1, -2, 1, POP)]
        write(collection::blocking_pop::<SortedSet>, Left)
        => "key ... timeout" "Takes the lowest member, or waits.";
    2 @1 "cad" 3 "string" [WRITE FAST] [one(1, POP)] write(version::cad)
        => "key old" "Deletes a string if it has this value.";
    3 @1 "cas" -4 "string" [WRITE DENYOOM FAST] [one(1, SWAP)] write(version::cas)
        => "key old new [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL]"
        "Sets a string if it has this value.";
    85 @4 "changes" -2 "generic" [READONLY NO_MULTI CATCH_UP] []
        acl(ChangeFilter) local(Changes)
        => "revision [KEY key|PREFIX prefix] [SLOT slots] [COUNT count] [BLOCK ms]"
        "Reads or awaits the changes after a revision.";
    4 @1 "check" 2 "server" [ADMIN NOSCRIPT] [] reach(Group) write(server::check)
        => "number" "Makes every node sum up its state.";
    86 @4 "client" -2 "connection" [KEEPS_CACHING] []
        => "" "Manages the connections of this node." {
        387 @5 "client|caching" 3 "connection" [NOSCRIPT] [] local(ClientCaching)
            => "<YES|NO>" "Chooses whether the next command's reads are tracked.";
        466 @6 "client|capa" -3 "connection" [NOSCRIPT ALLOW_BUSY] [] local(ClientCapa)
            => "capability ..." "Notes what the client can handle.";
        87 @4 "client|getname" 2 "connection" [NOSCRIPT] [] local(ClientGetname)
            => "" "Reads the name of the connection.";
        388 @5 "client|getredir" 2 "connection" [NOSCRIPT] [] local(ClientGetredir)
            => "" "Names the connection that receives the invalidations.";
        88 @4 "client|help" 2 "connection" [] [] local(Help)
            => "" "Lists the subcommands.";
        89 @4 "client|id" 2 "connection" [NOSCRIPT] [] local(ClientId)
            => "" "Gives the number of the connection.";
        467 @6 "client|import-source" 3 "connection" [NOSCRIPT] [] local(ClientImportSource)
            => "<ON|OFF>" "Accepts only OFF.";
        90 @4 "client|info" 2 "connection" [NOSCRIPT] [] local(ClientInfo)
            => "" "Describes the connection.";
        91 @4 "client|kill" -3 "connection" [ADMIN NOSCRIPT] [] local(ClientKill)
            => "[address] [ID id ...] [TYPE <NORMAL|MASTER|PRIMARY|SLAVE|REPLICA|PUBSUB>] \
                [USER name] [ADDR address] \
                [LADDR address] [SKIPME <YES|NO>] [MAXAGE seconds] [IDLE seconds] [NAME name] \
                [FLAGS flags] [LIB-NAME name] [LIB-VER version] [DB db] [CAPA capa] [IP ip] \
                [NOT-ID id ...] [NOT-TYPE type] [NOT-USER name] [NOT-ADDR address] \
                [NOT-LADDR address] [NOT-NAME name] [NOT-FLAGS flags] [NOT-LIB-NAME name] \
                [NOT-LIB-VER version] [NOT-DB db] [NOT-CAPA capa] [NOT-IP ip]"
                "Ends connections.";
        92 @4 "client|list" -2 "connection" [ADMIN NOSCRIPT CATCH_UP] [] local(ClientList)
            => "[ID id ...] [TYPE <NORMAL|MASTER|REPLICA|PUBSUB>] [USER name] [ADDR address] \
                [LADDR address] [SKIPME <YES|NO>] [MAXAGE seconds] [IDLE seconds] [NAME name] \
                [FLAGS flags] [LIB-NAME name] [LIB-VER version] [DB db] [CAPA capa] [IP ip] \
                [NOT-ID id ...] [NOT-TYPE type] [NOT-USER name] [NOT-ADDR address] \
                [NOT-LADDR address] [NOT-NAME name] [NOT-FLAGS flags] [NOT-LIB-NAME name] \
                [NOT-LIB-VER version] [NOT-DB db] [NOT-CAPA capa] [NOT-IP ip]"
                "Describes connections.";
        93 @4 "client|no-evict" 3 "connection" [ADMIN NOSCRIPT] [] local(ClientNoEvict)
            => "<ON|OFF>" "Exempts the connection from maxmemory-clients.";
        94 @4 "client|no-touch" 3 "connection" [NOSCRIPT] [] local(ClientNoTouch)
            => "<ON|OFF>" "Keeps the connection from resetting idle times.";
        95 @4 "client|pause" -3 "connection" [ADMIN NOSCRIPT] [] local(ClientPause)
            => "timeout [WRITE|ALL]" "Delays commands on all nodes.";
        96 @4 "client|reply" 3 "connection" [NOSCRIPT NO_MULTI] [] local(ClientReply)
            => "<ON|OFF|SKIP>" "Turns replies off or on.";
        97 @4 "client|setinfo" 4 "connection" [NOSCRIPT] [] local(ClientSetinfo)
            => "<LIB-NAME|LIB-VER|TRACEPARENT> value"
            "Names the client library, or the trace of the next request.";
        98 @4 "client|setname" 3 "connection" [NOSCRIPT] [] local(ClientSetname)
            => "connection-name" "Names the connection.";
        389 @5 "client|tracking" -3 "connection" [NOSCRIPT CATCH_UP] [] local(ClientTracking)
            => "<ON|OFF> [REDIRECT client-id] [PREFIX prefix ...] [BCAST|OPTIN|OPTOUT] [NOLOOP]"
            "Requests invalidations for a cache in the client.";
        390 @5 "client|trackinginfo" 2 "connection" [NOSCRIPT] [] local(ClientTrackinginfo)
            => "" "Describes the connection's tracking.";
        99 @4 "client|unblock" -3 "connection" [ADMIN NOSCRIPT CATCH_UP] [] local(ClientUnblock)
            => "client-id [TIMEOUT|ERROR]" "Ends the wait of a blocked connection.";
        100 @4 "client|unpause" 2 "connection" [ADMIN NOSCRIPT] [] local(ClientUnpause)
            => "" "Ends a pause.";
    };
    101 @4 "cluster" -2 "cluster" [] [] => "" "Describes the cluster, at the cluster port." {
        496 @6 "cluster|addslots" -3 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "slot ..." "Fails: `kvctl` manages the cluster.";
        497 @6 "cluster|addslotsrange" -4 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "<start-slot end-slot> ..." "Fails: `kvctl` manages the cluster.";
        498 @6 "cluster|bumpepoch" 2 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "" "Fails: `kvctl` manages the cluster.";
        499 @6 "cluster|cancelslotmigrations" 2 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "" "Fails: `kvctl` manages the cluster.";
        500 @6 "cluster|count-failure-reports" 3 "cluster" [ADMIN] []
            local(Cluster(ClusterCommand::FailureReports))
            => "node-id" "Gives 1 if this node does not reach that one.";
        501 @6 "cluster|countkeysinslot" 3 "cluster" [READONLY NOSCRIPT ALL_KEYS] []
            reach(Slot) read(slots::count_keys)
            => "slot" "Counts the keys of a slot.";
        502 @6 "cluster|delslots" -3 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "slot ..." "Fails: `kvctl` manages the cluster.";
        503 @6 "cluster|delslotsrange" -4 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "<start-slot end-slot> ..." "Fails: `kvctl` manages the cluster.";
        504 @6 "cluster|failover" -2 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "[FORCE|TAKEOVER]" "Fails: `kvctl` manages the cluster.";
        505 @6 "cluster|flushslot" -3 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "slot [ASYNC|SYNC]" "Fails: `kvctl` manages the cluster.";
        506 @6 "cluster|flushslots" 2 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "" "Fails: `kvctl` manages the cluster.";
        507 @6 "cluster|forget" 3 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "node-id" "Fails: `kvctl` manages the cluster.";
        508 @6 "cluster|getkeysinslot" 4 "cluster" [READONLY NOSCRIPT ALL_KEYS] []
            reach(Slot) read(slots::get_keys)
            => "slot count" "Lists keys of a slot.";
        509 @6 "cluster|getslotmigrations" 2 "cluster" [ADMIN] []
            local(Cluster(ClusterCommand::Empty))
            => "" "Lists nothing: no slot migrates.";
        102 @4 "cluster|help" 2 "cluster" [] [] local(Help)
            => "" "Lists the subcommands.";
        103 @4 "cluster|info" 2 "cluster" [] [] local(Cluster(ClusterCommand::Info))
            => "" "Gives the state of the cluster.";
        104 @4 "cluster|keyslot" 3 "cluster" [] [] local(ClusterKeyslot)
            => "key" "Computes the slot of a key.";
        510 @6 "cluster|links" 2 "cluster" [] [] local(Cluster(ClusterCommand::Empty))
            => "" "Lists nothing: there is no cluster bus.";
        511 @6 "cluster|meet" -4 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "ip port [cluster-bus-port]" "Fails: `kvctl` manages the cluster.";
        512 @6 "cluster|migrateslots" -4 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "argument ..." "Fails: `kvctl` manages the cluster.";
        513 @6 "cluster|migration" -4 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "argument ..." "Fails: `kvctl` manages the cluster.";
        514 @6 "cluster|myid" 2 "cluster" [] [] local(Cluster(ClusterCommand::Myid))
            => "" "Gives this node's name.";
        515 @6 "cluster|myshardid" 2 "cluster" [] [] local(Cluster(ClusterCommand::Myshardid))
            => "" "Gives the shard's name.";
        105 @4 "cluster|nodes" 2 "cluster" [] [] local(Cluster(ClusterCommand::Nodes))
            => "" "Lists the nodes that have a cluster port.";
        516 @6 "cluster|replicas" 3 "cluster" [ADMIN] [] local(Cluster(ClusterCommand::Replicas))
            => "node-id" "Lists the replicas of the primary.";
        517 @6 "cluster|replicate" 3 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "node-id" "Fails: `kvctl` manages the cluster.";
        106 @4 "cluster|reset" -2 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "[HARD|SOFT]" "Fails: `kvctl` manages the cluster.";
        518 @6 "cluster|saveconfig" 2 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "" "Fails: `kvctl` manages the cluster.";
        519 @6 "cluster|set-config-epoch" 3 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "config-epoch" "Fails: `kvctl` manages the cluster.";
        520 @6 "cluster|setslot" -4 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "slot argument ..." "Fails: `kvctl` manages the cluster.";
        107 @4 "cluster|shards" 2 "cluster" [] [] local(Cluster(ClusterCommand::Shards))
            => "" "Describes the only shard.";
        521 @6 "cluster|slaves" 3 "cluster" [ADMIN] [] local(Cluster(ClusterCommand::Replicas))
            => "node-id" "Is `CLUSTER REPLICAS`.";
        522 @6 "cluster|slot-stats" -4 "cluster" [READONLY NOSCRIPT ALL_KEYS] []
            reach(Database(Merge::SlotStats)) read(slots::slot_stats)
            => "<SLOTSRANGE start-slot end-slot|ORDERBY metric [LIMIT limit] [ASC|DESC]>"
            "Counts the keys of several slots.";
        108 @4 "cluster|slots" 2 "cluster" [] [] local(Cluster(ClusterCommand::Slots))
            => "" "Gives the nodes that serve the slots.";
        523 @6 "cluster|syncslots" -3 "cluster" [ADMIN NOSCRIPT] []
            local(Cluster(ClusterCommand::Change))
            => "argument ..." "Fails: `kvctl` manages the cluster.";
    };
    542 @6 "clusterscan" -2 "generic" [READONLY NOSCRIPT ALL_KEYS] [] reach(Slot) read(slots::scan)
        => "cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]"
        "Lists the keys of all slots, or of one, page by page.";
    109 @4 "command" -1 "server" [ACL_CONNECTION] [] local(CommandInfo)
        => "" "Describes all commands." {
        110 @4 "command|count" 2 "server" [] [] local(CommandCount) => "" "Counts the commands.";
        111 @4 "command|docs" -2 "server" [] [] local(CommandDocs)
            => "[command-name ...]" "Gives the syntax and purpose of commands.";
        112 @4 "command|getkeys" -3 "server" [] [] local(CommandGetkeys)
            => "command [argument ...]" "Finds the keys in a command.";
        113 @4 "command|getkeysandflags" -3 "server" [] [] local(CommandGetkeysandflags)
            => "command [argument ...]" "Finds the keys in a command, and their use.";
        114 @4 "command|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        115 @4 "command|info" -2 "server" [] [] local(CommandInfo)
            => "[command-name ...]" "Gives the arity, flags and keys of commands.";
        116 @4 "command|list" -2 "server" [] [] local(CommandList)
            => "[FILTERBY <MODULE module-name|ACLCAT category|PATTERN pattern>]"
            "Lists the names of commands.";
    };
    468 @6 "commandlog" -2 "server" [] [] => "" "Shows slow and large requests." {
        469 @6 "commandlog|get" 4 "server" [ADMIN REVEALS] [] local(SlowlogGet)
            => "count <SLOW|LARGE-REQUEST|LARGE-REPLY>" "Gives this node's latest ones.";
        470 @6 "commandlog|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        471 @6 "commandlog|len" 3 "server" [ADMIN REVEALS] [] local(SlowlogLen)
            => "<SLOW|LARGE-REQUEST|LARGE-REPLY>" "Counts them.";
        472 @6 "commandlog|reset" 3 "server" [ADMIN REVEALS] [] local(SlowlogReset)
            => "<SLOW|LARGE-REQUEST|LARGE-REPLY>" "Forgets them.";
    };
    117 @4 "config" -2 "server" [] [] => "" "Manages settings." {
        118 @4 "config|get" -3 "server" [ADMIN NOSCRIPT] [] local(ConfigGet)
            => "parameter ..." "Reads the settings that match.";
        119 @4 "config|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        120 @4 "config|resetstat" 2 "server" [ADMIN NOSCRIPT CATCH_UP] [] local(ConfigResetstat)
            => "" "Resets the counters of INFO.";
        121 @4 "config|rewrite" 2 "server" [ADMIN NOSCRIPT] [] local(ConfigRewrite)
            => "" "Fails: a node never writes its configuration file.";
        122 @4 "config|set" -4 "server" [ADMIN NOSCRIPT] []
            reach(Shared) write(server::config_set) local(ConfigSet)
            => "<parameter value> ..." "Changes settings.";
    };
    123 @4 "copy" -3 "generic" [WRITE DENYOOM] [one(1, GET), one(2, PUT)]
        reach(Copy) write(key::copy)
        => "source destination [DB destination-db] [REPLACE]" "Copies a key.";
    5 @1 "dbsize" 1 "server" [READONLY FAST ALL_KEYS] []
        reach(Database(Merge::Sum)) read(database::dbsize)
        => "" "Counts the keys of the database.";
    124 @4 "debug" -2 "server" [ADMIN NOSCRIPT] []
        => "" "Serves test suites on the node's own host." {
        125 @4 "debug|digest" 2 "server" [ADMIN LOOPBACK NOSCRIPT] []
            reach(Cluster(Merge::Digest)) read(debug::digest)
            => "" "Sums up all data.";
        126 @4 "debug|digest-value" -2 "server" [ADMIN LOOPBACK NOSCRIPT] []
            reach(KeysFrom(2)) read(debug::digest_value)
            => "[key ...]" "Sums up values.";
        127 @4 "debug|error" 3 "server" [ADMIN LOOPBACK] [] local(DebugError)
            => "text" "Replies with this error.";
        128 @4 "debug|help" 2 "server" [ADMIN LOOPBACK] [] local(Help)
            => "" "Lists the subcommands.";
        129 @4 "debug|loadaof" 2 "server" [ADMIN LOOPBACK NOSCRIPT] []
            reach(Cluster(Merge::Same)) write(debug::reload)
            => "" "As DEBUG RELOAD.";
        130 @4 "debug|log" 3 "server" [ADMIN LOOPBACK] [] local(DebugLog)
            => "message" "Writes to the node's log.";
        131 @4 "debug|object" 3 "server" [ADMIN LOOPBACK NOSCRIPT] []
            reach(KeysFrom(2)) read(debug::object)
            => "key" "Describes a value.";
        395 @5 "debug|pause-cron" 3 "server" [ADMIN LOOPBACK] [] read(debug::ignore)
            => "flag" "Has no effect.";
        132 @4 "debug|populate" -3 "server" [ADMIN LOOPBACK WRITE DENYOOM NOSCRIPT] []
            reach(Database(Merge::Same))
            write(debug::populate) => "count [prefix] [size]" "Creates numbered strings.";
        133 @4 "debug|protocol" 3 "server" [ADMIN LOOPBACK] []
            read(debug::protocol) local(DebugProtocol)
            => "type" "Replies with an example of a type.";
        134 @4 "debug|quicklist-packed-threshold" 3 "server" [ADMIN LOOPBACK] []
            read(debug::ignore)
            => "size" "Has no effect.";
        135 @4 "debug|reload" -2 "server" [ADMIN LOOPBACK NOSCRIPT] []
            reach(Cluster(Merge::Same)) write(debug::reload)
            => "" "Encodes the data as a snapshot, and loads that.";
        136 @4 "debug|set-active-expire" 3 "server" [ADMIN LOOPBACK] [] read(debug::ignore)
            => "flag" "Has no effect.";
        137 @4 "debug|set-disable-deny-scripts" 3 "server" [ADMIN LOOPBACK] [] read(debug::ignore)
            => "flag" "Has no effect.";
        138 @4 "debug|sleep" 3 "server" [ADMIN LOOPBACK] [] read(debug::sleep) cost(Fixed(1 << 18))
            local(DebugSleep) => "seconds" "Delays this connection.";
    };
    6 @1 "decr" 2 "string" [WRITE DENYOOM FAST] [one(1, SWAP)] write(string::increment, Sign::Minus)
        => "key" "Subtracts 1 from an integer.";
    7 @1 "decrby" 3 "string" [WRITE DENYOOM FAST] [one(1, SWAP)]
        write(string::increment, Sign::Minus)
        => "key decrement" "Subtracts from an integer.";
    8 @1 "del" -2 "generic" [WRITE SEPARABLE] [many(1, -1, 1, "RM delete")] write(key::del)
        => "key ..." "Deletes keys.";
    432 @6 "delex" -2 "string" [WRITE FAST] [one(1, DEL)] write(string::delex)
        => "key [IFEQ old|IFNE old|IFDEQ digest|IFDNE digest]"
        "Deletes a key, or a string that meets a condition.";
    9 @1 "delifeq" 3 "string" [WRITE FAST] [one(1, POP)] write(version::delifeq)
        => "key old" "Deletes a string if it has this value.";
    433 @6 "digest" 2 "string" [READONLY FAST] [one(1, GET)] read(string::digest)
        => "key" "Computes the XXH3 hash of a string.";
    139 @4 "discard" 1 "transactions" [NOSCRIPT FAST ALLOW_BUSY IMMEDIATE] [] local(Discard)
        => "" "Drops the queued commands.";
    420 @5 "dump" 2 "generic" [READONLY LINEAR] [one(1, GET)] read(dump::dump) cost(Sum)
        => "key" "Serializes a value in the RDB format.";
    140 @4 "echo" 2 "connection" [FAST] [] read(server::ping) local(Echo)
        => "message" "Replies with its argument.";
    141 @4 "eval" -3 "scripting" [NOSCRIPT LUA MAY_REPLICATE SCRIPT_TEXT] [counted(2, SWAP)]
        write(script::execute)
        => "script numkeys [key ...] [arg ...]" "Runs a Lua script.";
    142 @4 "eval_ro" -3 "scripting" [READONLY NOSCRIPT LUA SCRIPT_TEXT] [counted(2, GET)]
        write(script::execute)
        => "script numkeys [key ...] [arg ...]" "Runs a script that only reads.";
    143 @4 "evalsha" -3 "scripting" [NOSCRIPT LUA MAY_REPLICATE] [counted(2, SWAP)]
        write(script::execute) => "sha1 numkeys [key ...] [arg ...]" "Runs a loaded script.";
    144 @4 "evalsha_ro" -3 "scripting" [READONLY NOSCRIPT LUA] [counted(2, GET)]
        write(script::execute)
        => "sha1 numkeys [key ...] [arg ...]" "Runs a loaded script that only reads.";
    10 @1 "excad" 3 "string" [WRITE FAST] [one(1, POP)] write(version::excad)
        => "key version" "Deletes a key if it has this version.";
    11 @1 "excas" 4 "string" [WRITE DENYOOM FAST VERSIONS] [one(1, SWAP)] write(version::excas)
        => "key value version" "Sets a string if it has this version.";
    145 @4 "exec" 1 "transactions" [NOSCRIPT IMMEDIATE] [] local(Exec)
        => "" "Runs the queued commands as one.";
    12 @1 "exget" 2 "string" [READONLY FAST VERSIONS] [one(1, GET)] read(version::exget)
        => "key" "Reads a string and its version.";
    13 @1 "exists" -2 "generic" [READONLY FAST NO_TOUCH NO_VALUES SEPARABLE] [many(1, -1, 1, PEEK)]
        read(key::exists)
        => "key ..." "Counts the keys that exist.";
    14 @1 "expire" -3 "generic" [WRITE FAST NO_VALUES] [one(1, EDIT)] write(expiry::expire, EX)
        => "key seconds [NX|XX|GT|LT]" "Sets the lifetime of a key.";
    15 @1 "expireat" -3 "generic" [WRITE FAST NO_VALUES] [one(1, EDIT)] write(expiry::expire, EXAT)
        => "key time [NX|XX|GT|LT]" "Sets when a key expires.";
    16 @1 "expiretime" 2 "generic" [READONLY FAST NO_TOUCH NO_VALUES] [one(1, GET)]
        read(expiry::ttl, EXAT)
        => "key" "Reads when a key expires, in seconds.";
    490 @6 "export" -2 "server" [ADMIN NOSCRIPT NO_MULTI REVEALS] [] acl(AllKeys) local(Export)
        => "<CHANGES|RESUME revision|CHECKS|GROUPS list>" "Serves `kvctl export --to`.";
    17 @1 "exset" -3 "string" [WRITE DENYOOM FAST VERSIONS] [one(1, SWAP)] write(string::exset)
        => "key value [NX|XX] [VER version] [WITHVERSION] [EX seconds|PX ms|EXAT time|PXAT \
            time-ms|KEEPTTL]" "Sets a string, with versions.";
    473 @6 "failover" -1 "server" [ADMIN NOSCRIPT] [] local(Failover)
        => "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]" "Transfers the leadership.";
    146 @4 "fcall" -3 "scripting" [NOSCRIPT LUA MAY_REPLICATE CALLS_FUNCTION] [counted(2, SWAP)]
        write(script::execute) => "function numkeys [key ...] [arg ...]" "Runs a function.";
    147 @4 "fcall_ro" -3 "scripting" [READONLY NOSCRIPT LUA CALLS_FUNCTION] [counted(2, GET)]
        write(script::execute)
        => "function numkeys [key ...] [arg ...]" "Runs a function that only reads.";
    18 @1 "flushall" -1 "server" [WRITE DANGEROUS FLUSHES] []
        reach(Cluster(Merge::Same)) write(database::flush, Scope::All) cost(Fixed(4096))
        => "[ASYNC|SYNC]" "Empties all databases.";
    19 @1 "flushdb" -1 "server" [WRITE DANGEROUS FLUSHES] []
        reach(Database(Merge::Same)) write(database::flush, Scope::Selected) cost(Fixed(4096))
        => "[ASYNC|SYNC]" "Empties the database.";
    148 @4 "function" -2 "scripting" [] [] => "" "Manages libraries of functions." {
        149 @4 "function|delete" 3 "scripting" [WRITE NOSCRIPT] []
            reach(Shared) write(script::execute)
            => "library-name" "Deletes a library.";
        150 @4 "function|dump" 2 "scripting" [NOSCRIPT] [] read(script::query)
            => "" "Serialises all libraries.";
        151 @4 "function|flush" -2 "scripting" [WRITE NOSCRIPT] []
            reach(Shared) write(script::execute)
            => "[ASYNC|SYNC]" "Deletes all libraries.";
        152 @4 "function|help" 2 "scripting" [] [] local(Help)
            => "" "Lists the subcommands.";
        153 @4 "function|kill" 2 "scripting" [NOSCRIPT ALLOW_BUSY] [] local(ScriptKill)
            => "" "Stops the oldest long function of this node's clients.";
        154 @4 "function|list" -2 "scripting" [NOSCRIPT] [] read(script::query)
            => "[LIBRARYNAME library-name-pattern] [WITHCODE]" "Describes libraries.";
        155 @4 "function|load" -3 "scripting" [WRITE DENYOOM NOSCRIPT LUA] []
            reach(Shared) write(script::load)
            => "[REPLACE] function-code" "Loads a library on all nodes.";
        156 @4 "function|restore" -3 "scripting" [WRITE DENYOOM NOSCRIPT LUA] []
            reach(Shared) write(script::load)
            => "serialized-value [FLUSH|APPEND|REPLACE]" "Loads what FUNCTION DUMP wrote.";
        157 @4 "function|stats" 2 "scripting" [NOSCRIPT ALLOW_BUSY] []
            read(script::query) local(FunctionStats)
            => "" "Counts functions, and names a long one that runs.";
    };
    158 @4 "geoadd" -5 "geo" [WRITE DENYOOM] [one(1, EDIT)] write(geo::geoadd)
        => "key [NX|XX] [CH] <longitude latitude member> ..." "Adds points.";
    159 @4 "geodist" -4 "geo" [READONLY] [one(1, GET)] read(geo::geodist)
        => "key member1 member2 [M|KM|FT|MI]" "Measures between two points.";
    160 @4 "geohash" -2 "geo" [READONLY] [one(1, GET)] read(geo::geohash)
        => "key member ..." "Reads points as geohashes.";
    161 @4 "geopos" -2 "geo" [READONLY] [one(1, GET)] read(geo::geopos)
        => "key member ..." "Reads coordinates.";
    162 @4 "georadius" -6 "geo" [WRITE DENYOOM LINEAR]
        [one(1, GET), after(6, "STORE", PUT), after(6, "STOREDIST", PUT)]
        write(geo::store, Form::Radius)
        => "key longitude latitude radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT \
            count [ANY]] [ASC|DESC] [STORE key] [STOREDIST key]"
        "Finds or stores the points around coordinates.";
    163 @4 "georadius_ro" -6 "geo" [READONLY LINEAR] [one(1, GET)] read(geo::search, Form::Radius)
        => "key longitude latitude radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT \
            count [ANY]] [ASC|DESC]" "Finds the points around coordinates.";
    164 @4 "georadiusbymember" -5 "geo" [WRITE DENYOOM LINEAR]
        [one(1, GET), after(5, "STORE", PUT), after(5, "STOREDIST", PUT)]
        write(geo::store, Form::RadiusByMember)
        => "key member radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] \
            [ASC|DESC] [STORE key] [STOREDIST key]" "Finds or stores the points around a member.";
    165 @4 "georadiusbymember_ro" -5 "geo" [READONLY LINEAR] [one(1, GET)]
        read(geo::search, Form::RadiusByMember)
        => "key member radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] \
            [ASC|DESC]" "Finds the points around a member.";
    166 @4 "geosearch" -7 "geo" [READONLY LINEAR] [one(1, GET)]
        newer(geo::names_polygon) read(geo::search, Form::Search)
        => "key [FROMMEMBER member|FROMLONLAT longitude latitude] <BYRADIUS radius \
            <M|KM|FT|MI>|BYBOX width height <M|KM|FT|MI>|BYPOLYGON count <longitude latitude> ...> \
            [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]"
        "Finds the points in a circle or a box.";
    167 @4 "geosearchstore" -8 "geo" [WRITE DENYOOM LINEAR] [one(1, PUT), one(2, GET)]
        newer(geo::names_polygon) write(geo::store, Form::Search)
        => "destination source [FROMMEMBER member|FROMLONLAT longitude latitude] <BYRADIUS radius \
            <M|KM|FT|MI>|BYBOX width height <M|KM|FT|MI>|BYPOLYGON count <longitude latitude> ...> \
            [ASC|DESC] [COUNT count [ANY]] [STOREDIST]"
        "Stores the points in a circle or a box.";
    20 @1 "get" 2 "string" [READONLY FAST] [one(1, GET)] read(string::get)
        => "key" "Reads a string.";
    168 @4 "getbit" 3 "bitmap" [READONLY FAST] [one(1, GET)] read(bitmap::getbit)
        => "key offset" "Reads a bit.";
    21 @1 "getdel" 2 "string" [WRITE FAST] [one(1, POP)] write(string::getdel)
        => "key" "Reads a string and deletes it.";
    169 @4 "getex" -2 "string" [WRITE FAST] [one(1, SWAP)] write(string::getex)
        => "key [EX seconds|PX ms|EXAT time|PXAT time-ms|PERSIST]"
        "Reads a string and changes its expiry.";
    170 @4 "getrange" 4 "string" [READONLY] [one(1, GET)] read(string::getrange)
        => "key start end" "Reads a part of a string.";
    22 @1 "getset" 3 "string" [WRITE DENYOOM FAST] [one(1, SWAP)] write(string::getset)
        => "key value" "Sets a string and replies with the old one.";
    171 @4 "hdel" -3 "hash" [WRITE FAST] [one(1, DEL)] write(hash::hdel)
        => "key field ..." "Deletes fields.";
    172 @4 "hello" -1 "connection" [NOSCRIPT FAST NO_AUTH ALLOW_BUSY] [] local(Hello)
        => "[protover [AUTH username password] [SETNAME clientname]]"
        "Chooses the protocol, and describes the server.";
    173 @4 "hexists" 3 "hash" [READONLY FAST] [one(1, PEEK)] read(hash::hexists)
        => "key field" "Tests for a field.";
    174 @4 "hexpire" -6 "hash" [WRITE DENYOOM FAST] [one(1, EDIT)]
        newer(hash::has_trailing_condition) write(hash::hexpire, EX)
        => "key seconds [NX|XX|GT|LT] FIELDS count field ..." "Sets the lifetime of fields.";
    175 @4 "hexpireat" -6 "hash" [WRITE DENYOOM FAST] [one(1, EDIT)]
        newer(hash::has_trailing_condition) write(hash::hexpire, EXAT)
        => "key time [NX|XX|GT|LT] FIELDS count field ..." "Sets when fields expire.";
    176 @4 "hexpiretime" -5 "hash" [READONLY FAST] [one(1, GET)] read(hash::httl, EXAT)
        => "key FIELDS count field ..." "Reads when fields expire, in seconds.";
    177 @4 "hget" 3 "hash" [READONLY FAST] [one(1, GET)] read(hash::hget)
        => "key field" "Reads a field.";
    178 @4 "hgetall" 2 "hash" [READONLY] [one(1, GET)] read(hash::hgetall)
        => "key" "Reads all fields with their values.";
    436 @6 "hgetdel" -5 "hash" [WRITE FAST] [one(1, POP)] write(hash::hgetdel)
        => "key FIELDS count field ..." "Reads and deletes fields.";
    437 @6 "hgetex" -5 "hash" [WRITE FAST] [one(1, SWAP)] write(hash::hgetex)
        => "key [EX seconds|PX ms|EXAT time|PXAT time-ms|PERSIST] FIELDS count field ..."
        "Reads fields and changes their expiry.";
    179 @4 "hincrby" 4 "hash" [WRITE DENYOOM FAST] [one(1, SWAP)] write(hash::hincrby)
        => "key field increment" "Adds to an integer field.";
    180 @4 "hincrbyfloat" 4 "hash" [WRITE DENYOOM FAST] [one(1, SWAP)] write(hash::hincrbyfloat)
        => "key field increment" "Adds to a decimal field.";
    181 @4 "hkeys" 2 "hash" [READONLY] [one(1, GET)] read(hash::hkeys) => "key" "Lists the fields.";
    182 @4 "hlen" 2 "hash" [READONLY FAST] [one(1, PEEK)] read(collection::len::<Hash>)
        => "key" "Counts the fields.";
    183 @4 "hmget" -3 "hash" [READONLY FAST] [one(1, GET)] read(hash::hmget)
        => "key field ..." "Reads several fields.";
    184 @4 "hmset" -4 "hash" [WRITE DENYOOM FAST] [one(1, EDIT)] write(hash::hmset)
        => "key <field value> ..." "Sets fields.";
    474 @6 "hotkeys" -2 "server" [] [] => "" "Finds the keys that this node's clients use most." {
        475 @6 "hotkeys|get" 2 "server" [ADMIN NOSCRIPT REVEALS] [] local(HotkeysGet)
            => "" "Gives the result so far.";
        476 @6 "hotkeys|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        477 @6 "hotkeys|reset" 2 "server" [ADMIN NOSCRIPT] [] local(HotkeysReset)
            => "" "Forgets the result.";
        478 @6 "hotkeys|start" -2 "server" [ADMIN NOSCRIPT] [] local(HotkeysStart)
            => "METRICS count [CPU] [NET] [COUNT keys] [DURATION seconds] [SAMPLE ratio]"
                "Starts to measure.";
        479 @6 "hotkeys|stop" 2 "server" [ADMIN NOSCRIPT] [] local(HotkeysStop)
            => "" "Stops measuring.";
    };
    185 @4 "hpersist" -5 "hash" [WRITE FAST] [one(1, EDIT)] write(hash::hpersist)
        => "key FIELDS count field ..." "Removes the expiry of fields.";
    186 @4 "hpexpire" -6 "hash" [WRITE DENYOOM FAST] [one(1, EDIT)]
        newer(hash::has_trailing_condition) write(hash::hexpire, PX)
        => "key ms [NX|XX|GT|LT] FIELDS count field ..." "Sets the lifetime of fields.";
    187 @4 "hpexpireat" -6 "hash" [WRITE DENYOOM FAST] [one(1, EDIT)]
        newer(hash::has_trailing_condition) write(hash::hexpire, PXAT)
        => "key time-ms [NX|XX|GT|LT] FIELDS count field ..." "Sets when fields expire.";
    188 @4 "hpexpiretime" -5 "hash" [READONLY FAST] [one(1, GET)] read(hash::httl, PXAT)
        => "key FIELDS count field ..." "Reads when fields expire, in milliseconds.";
    189 @4 "hpttl" -5 "hash" [READONLY FAST] [one(1, GET)] read(hash::httl, PX)
        => "key FIELDS count field ..." "Reads the milliseconds that fields have left.";
    190 @4 "hrandfield" -2 "hash" [READONLY] [one(1, GET)] read(hash::hrandfield)
        => "key [count [WITHVALUES]]" "Picks fields.";
    191 @4 "hscan" -3 "hash" [READONLY] [one(1, GET)] read(hash::hscan)
        => "key cursor [MATCH pattern] [COUNT count] [NOVALUES]" "Lists fields page by page.";
    192 @4 "hset" -4 "hash" [WRITE DENYOOM FAST] [one(1, EDIT)] write(hash::hset)
        => "key <field value> ..." "Sets fields, and counts the new ones.";
    438 @6 "hsetex" -6 "hash" [WRITE DENYOOM FAST] [one(1, EDIT)] write(hash::hsetex)
        => "key [NX|XX] [FNX|FXX] [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL] FIELDS count \
            <field value> ..." "Sets fields with their expiry.";
    193 @4 "hsetnx" 4 "hash" [WRITE DENYOOM FAST] [one(1, ADD)] write(hash::hsetnx)
        => "key field value" "Sets a field that is absent.";
    194 @4 "hstrlen" 3 "hash" [READONLY FAST] [one(1, PEEK)] read(hash::hstrlen)
        => "key field" "Counts the bytes of a value.";
    195 @4 "httl" -5 "hash" [READONLY FAST] [one(1, GET)] read(hash::httl, EX)
        => "key FIELDS count field ..." "Reads the seconds that fields have left.";
    196 @4 "hvals" 2 "hash" [READONLY] [one(1, GET)] read(hash::hvals) => "key" "Lists the values.";
    423 @5 "import" -2 "server" [IMPORT] [] => "" "Serves `kvctl import`, at the RPC port only." {
        424 @5 "import|extend" 4 "server" [WRITE DENYOOM ADMIN NOSCRIPT] [one(2, ADD)]
            write(dump::extend) local(RefuseImport)
            => "key serialized-value" "For `kvctl import`: adds a piece to a collection.";
        425 @5 "import|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        426 @5 "import|release" 2 "server" [WRITE ADMIN NOSCRIPT] []
            reach(Cluster(Merge::Least)) write(dump::release) local(RefuseImport)
            => "" "For `kvctl import`: lets imported keys expire.";
        427 @5 "import|select" 3 "server" [WRITE ADMIN NOSCRIPT] []
            reach(Select) write(dump::select) local(RefuseImport)
            => "index" "For `kvctl import`: chooses the database within a batch.";
    };
    23 @1 "incr" 2 "string" [WRITE DENYOOM FAST] [one(1, SWAP)] write(string::increment, Sign::Plus)
        => "key" "Adds 1 to an integer.";
    24 @1 "incrby" 3 "string" [WRITE DENYOOM FAST] [one(1, SWAP)]
        write(string::increment, Sign::Plus)
        => "key increment" "Adds to an integer.";
    197 @4 "incrbyfloat" 3 "string" [WRITE DENYOOM FAST] [one(1, SWAP)] write(string::incrbyfloat)
        => "key increment" "Adds to a decimal number.";
    435 @6 "increx" -2 "string" [WRITE DENYOOM FAST] [one(1, SWAP)] write(string::increx)
        => "key [BYINT increment|BYFLOAT increment] [LBOUND min] [UBOUND max] [SATURATE] [EX \
            seconds|PX ms|EXAT time|PXAT time-ms|PERSIST] [ENX]"
        "Adds to a number within bounds, and sets its expiry.";
    198 @4 "info" -1 "server" [DANGEROUS CATCH_UP] [] read(server::info) local(Info)
        => "[section ...]" "Describes the node.";
    576 @7 "json.arrappend" -3 "json" [WRITE DENYOOM] [one(1, ADD)] write(json::arrays::append)
        => "key path value ..." "Appends to arrays of a document.";
    577 @7 "json.arrindex" -4 "json" [READONLY] [one(1, GET)] read(json::inspect::arrindex)
        => "key path value [start [stop]]" "Finds a value in arrays of a document.";
    578 @7 "json.arrinsert" -5 "json" [WRITE DENYOOM] [one(1, ADD)] write(json::arrays::insert)
        => "key path index value ..." "Inserts into arrays of a document.";
    579 @7 "json.arrlen" -2 "json" [READONLY] [one(1, GET)] read(json::inspect::arrlen)
        => "key [path]" "Counts the items of arrays of a document.";
    580 @7 "json.arrpop" -2 "json" [WRITE] [one(1, POP)] write(json::arrays::pop)
        => "key [FORMAT <STRINGS|EXPAND1|EXPAND>] [path [index]]"
        "Removes and returns an item of arrays of a document.";
    581 @7 "json.arrtrim" 5 "json" [WRITE] [one(1, DEL)] write(json::arrays::trim)
        => "key path start stop" "Keeps a range of arrays of a document.";
    582 @7 "json.clear" -2 "json" [WRITE] [one(1, EDIT)] write(json::set::clear)
        => "key [path]" "Empties arrays and objects, and sets numbers to 0.";
    583 @7 "json.debug" -2 "json" [] [] => "" "Describes documents." {
        584 @7 "json.debug|help" 2 "json" [] [] local(Help) => "" "Lists the subcommands.";
        585 @7 "json.debug|memory" -3 "json" [READONLY] [one(2, GET)] read(json::inspect::memory)
            => "key [path]" "Shows the memory of values of a document, in bytes.";
    };
    586 @7 "json.del" -2 "json" [WRITE] [one(1, DEL)] write(json::set::delete)
        => "key [path]" "Deletes values of a document.";
    587 @7 "json.forget" -2 "json" [WRITE] [one(1, DEL)] write(json::set::delete)
        => "key [path]" "As JSON.DEL.";
    588 @7 "json.get" -2 "json" [READONLY] [one(1, GET)] read(json::get::get)
        => "key [INDENT indent] [NEWLINE newline] [SPACE space] \
            [FORMAT <STRING|EXPAND1|EXPAND>] [path ...]"
        "Returns values of a document as JSON text.";
    589 @7 "json.merge" -4 "json" [WRITE DENYOOM] [one(1, EDIT)] write(json::set::merge)
        => "key path value" "Merges a value into a document, as RFC 7386 does.";
    590 @7 "json.mget" -3 "json" [READONLY] [many(1, -2, 1, GET)] read(json::get::mget)
        => "key ... path" "Returns values of several documents.";
    591 @7 "json.mset" -4 "json" [WRITE DENYOOM] [many(1, -1, 3, EDIT)] write(json::set::mset)
        => "<key path value> ..." "Sets values of several documents.";
    592 @7 "json.numincrby" 4 "json" [WRITE] [one(1, SWAP)] write(json::scalars::calculate, Add)
        => "key path value" "Adds to numbers of a document.";
    593 @7 "json.nummultby" 4 "json" [WRITE] [one(1, SWAP)]
        write(json::scalars::calculate, Multiply)
        => "key path value" "Multiplies numbers of a document.";
    594 @7 "json.numpowby" 4 "json" [WRITE] [one(1, SWAP)] write(json::scalars::calculate, Power)
        => "key path value" "Raises numbers of a document to a power.";
    595 @7 "json.objkeys" -2 "json" [READONLY] [one(1, GET)] read(json::inspect::objkeys)
        => "key [path]" "Lists the names of objects of a document.";
    596 @7 "json.objlen" -2 "json" [READONLY] [one(1, GET)] read(json::inspect::objlen)
        => "key [path]" "Counts the members of objects of a document.";
    597 @7 "json.resp" -2 "json" [READONLY] [one(1, GET)] read(json::get::resp)
        => "key [path]" "Returns values of a document as nested arrays.";
    598 @7 "json.set" -4 "json" [WRITE DENYOOM] [one(1, EDIT)] write(json::set::set)
        => "key path value [NX|XX] [FPHA <BF16|FP16|FP32|FP64>]"
        "Creates a document, or sets values in it.";
    599 @7 "json.strappend" -3 "json" [WRITE DENYOOM] [one(1, ADD)] write(json::scalars::strappend)
        => "key [path] value" "Appends to strings of a document.";
    600 @7 "json.strlen" -2 "json" [READONLY] [one(1, GET)] read(json::inspect::strlen)
        => "key [path]" "Counts the bytes of strings of a document.";
    601 @7 "json.toggle" 3 "json" [WRITE] [one(1, SWAP)] write(json::scalars::toggle)
        => "key path" "Negates booleans of a document.";
    602 @7 "json.type" -2 "json" [READONLY] [one(1, GET)] read(json::inspect::type_of)
        => "key [path]" "Names the types of values of a document.";
    25 @1 "keys" 2 "generic" [READONLY ALL_KEYS DANGEROUS KEY_PATTERN] []
        reach(Database(Merge::Join)) read(database::keys)
        cost(AllKeys) => "pattern" "Lists the keys that match.";
    199 @4 "lastsave" 1 "server" [FAST DANGEROUS ACL_ADMIN] [] local(Lastsave)
        => "" "Gives the present time: every write is durable.";
    200 @4 "latency" -2 "server" [CATCH_UP] [] => "" "Describes slow requests on this node." {
        201 @4 "latency|doctor" 2 "server" [ADMIN NOSCRIPT] [] local(LatencyDoctor)
            => "" "Sums up the spikes.";
        202 @4 "latency|graph" 3 "server" [ADMIN NOSCRIPT] [] local(LatencyGraph)
            => "event" "Draws the spikes of an event.";
        203 @4 "latency|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        204 @4 "latency|histogram" -2 "server" [ADMIN NOSCRIPT] [] local(LatencyHistogram)
            => "[command ...]" "Gives the distribution for commands.";
        205 @4 "latency|history" 3 "server" [ADMIN NOSCRIPT] [] local(LatencyHistory)
            => "event" "Lists the spikes of an event.";
        206 @4 "latency|latest" 2 "server" [ADMIN NOSCRIPT] [] local(LatencyLatest)
            => "" "Gives the latest spike of each event.";
        207 @4 "latency|reset" -2 "server" [ADMIN NOSCRIPT] [] local(LatencyReset)
            => "[event ...]" "Forgets spikes.";
    };
    208 @4 "lcs" -3 "string" [READONLY] [many(1, 2, 1, GET)] read(string::lcs) cost(Product(16))
        => "key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]"
        "Finds the longest common subsequence of two strings.";
    209 @4 "lindex" 3 "list" [READONLY] [one(1, GET)] read(list::lindex)
        => "key index" "Reads one element.";
    210 @4 "linsert" 5 "list" [WRITE DENYOOM LINEAR] [one(1, ADD)] write(list::linsert)
        => "key <BEFORE|AFTER> pivot element" "Inserts next to an element.";
    211 @4 "llen" 2 "list" [READONLY FAST] [one(1, PEEK)] read(collection::len::<List>)
        => "key" "Counts the elements.";
    212 @4 "lmove" 5 "list" [WRITE DENYOOM] [one(1, POP), one(2, ADD)] write(list::lmove)
        => "source destination <LEFT|RIGHT> <LEFT|RIGHT>" "Moves an element between lists.";
    213 @4 "lmpop" -4 "list" [WRITE] [counted(1, POP)] write(collection::multi_pop::<List>)
        => "numkeys key ... <LEFT|RIGHT> [COUNT count]" "Takes from the first list with elements.";
    214 @4 "lolwut" -1 "server" [READONLY FAST] [] local(Lolwut)
        => "[VERSION version]" "Names the version.";
    215 @4 "lpop" -2 "list" [WRITE FAST] [one(1, POP)] write(list::pop, Left)
        => "key [count]" "Takes elements from the head.";
    216 @4 "lpos" -3 "list" [READONLY LINEAR] [one(1, GET)] read(list::lpos)
        => "key element [RANK rank] [COUNT num-matches] [MAXLEN len]"
        "Finds the indexes of an element.";
    217 @4 "lpush" -3 "list" [WRITE DENYOOM FAST] [one(1, ADD)]
        write(list::push, Left, IfAbsent::Create)
        => "key element ..." "Adds elements at the head.";
    218 @4 "lpushx" -3 "list" [WRITE DENYOOM FAST] [one(1, ADD)]
        write(list::push, Left, IfAbsent::Skip)
        => "key element ..." "Adds at the head of a list that exists.";
    219 @4 "lrange" 4 "list" [READONLY] [one(1, GET)] read(list::lrange)
        => "key start stop" "Reads a part of a list.";
    220 @4 "lrem" 4 "list" [WRITE LINEAR] [one(1, DEL)] write(list::lrem)
        => "key count element" "Removes occurrences of an element.";
    221 @4 "lset" 4 "list" [WRITE DENYOOM] [one(1, EDIT)] write(list::lset)
        => "key index element" "Replaces one element.";
    222 @4 "ltrim" 4 "list" [WRITE] [one(1, DEL)] write(list::ltrim)
        => "key start stop" "Keeps only a part of a list.";
    223 @4 "memory" -2 "server" [CATCH_UP] [] => "" "Describes the use of memory." {
        224 @4 "memory|doctor" 2 "server" [] [] local(MemoryDoctor)
            => "" "Compares the data with resident memory.";
        225 @4 "memory|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        226 @4 "memory|malloc-stats" 2 "server" [] [] local(MemoryDoctor)
            => "" "Compares the data with resident memory.";
        227 @4 "memory|purge" 2 "server" [] [] read(debug::ignore)
            => "" "Has no effect: a node returns freed memory by itself.";
        228 @4 "memory|stats" 2 "server" [] [] local(MemoryStats)
            => "" "Gives figures about this node.";
        229 @4 "memory|usage" -3 "server" [READONLY NO_TOUCH NO_VALUES] [one(2, PEEK)]
            read(object::memory_usage)
            => "key [SAMPLES count]" "Gives the bytes counted for a key.";
    };
    26 @1 "mget" -2 "string" [READONLY FAST SEPARABLE] [many(1, -1, 1, GET)] read(string::mget)
        => "key ..." "Reads several strings.";
    422 @5 "migrate" -6 "generic" [WRITE DANGEROUS NOSCRIPT NO_MULTI]
        [KeySpec { start: 3, search: Search::Migrate, access: "RW access delete incomplete" }]
        local(Migrate)
        => "host port key db timeout [COPY] [REPLACE] [AUTH password] [AUTH2 username password] \
            [KEYS key ...]" "Moves keys to another server.";
    230 @4 "module" -2 "server" [] [] => "" "Describes modules." {
        231 @4 "module|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        232 @4 "module|list" 2 "server" [ADMIN NOSCRIPT] [] local(ModuleList)
            => "" "Lists the built-in JSON and Bloom filters.";
        480 @6 "module|load" -3 "server" [ADMIN NOSCRIPT] [] local(NoModules)
            => "path [arg ...]" "Fails: a node loads no modules.";
        481 @6 "module|loadex" -3 "server" [ADMIN NOSCRIPT] [] local(NoModules)
            => "path [CONFIG name value ...] [ARGS arg ...]" "Fails: a node loads no modules.";
        482 @6 "module|unload" 3 "server" [ADMIN NOSCRIPT] [] local(NoModules)
            => "name" "Fails: a node loads no modules.";
    };
    233 @4 "monitor" 1 "server" [ADMIN NOSCRIPT NO_MULTI CATCH_UP REVEALS] [] local(Monitor)
        => "" "Streams the commands of all nodes.";
    234 @4 "move" 3 "generic" [WRITE FAST] [one(1, SWAP)] reach(Move) write(key::move_to)
        => "key db" "Moves a key to another database.";
    27 @1 "mset" -3 "string" [WRITE DENYOOM SEPARABLE] [many(1, -1, 2, PUT)] write(string::mset)
        => "<key value> ..." "Sets several strings.";
    434 @6 "msetex" -4 "string" [WRITE DENYOOM] [counted_pairs(1, PUT)] write(string::msetex)
        => "numkeys <key value> ... [NX|XX] [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL]"
        "Sets several strings with one expiry.";
    28 @1 "msetnx" -3 "string" [WRITE DENYOOM] [many(1, -1, 2, "OW insert")]
        write(string::msetnx)
        => "<key value> ..." "Sets several strings if none of the keys exists.";
    235 @4 "multi" 1 "transactions" [NOSCRIPT FAST ALLOW_BUSY IMMEDIATE] [] local(Multi)
        => "" "Starts to queue commands.";
    391 @5 "nextid" -1 "string" [WRITE FAST] [] reach(Base) write(server::next_id)
        => "[count]" "Issues consecutive unique numbers, and returns the first.";
    236 @4 "object" -2 "generic" [] [] => "" "Describes a value." {
        237 @4 "object|encoding" 3 "generic" [READONLY NO_TOUCH] [one(2, PEEK)]
            read(object::encoding)
            => "key" "Names the encoding that Redis would use.";
        238 @4 "object|freq" 3 "generic" [READONLY NO_TOUCH NO_VALUES] [one(2, PEEK)]
            read(object::freq)
            local(ObjectFreq) => "key" "Gives the logarithmic counter of an LFU policy.";
        239 @4 "object|help" 2 "generic" [] [] local(Help) => "" "Lists the subcommands.";
        240 @4 "object|idletime" 3 "generic" [READONLY NO_TOUCH NO_VALUES] [one(2, PEEK)]
            local(ObjectIdletime)
            => "key" "Gives a lower bound of the seconds without access.";
        241 @4 "object|refcount" 3 "generic" [READONLY NO_TOUCH] [one(2, PEEK)]
            read(object::refcount)
            => "key" "Gives the reference count that Redis would have.";
    };
    29 @1 "persist" 2 "generic" [WRITE FAST NO_VALUES] [one(1, EDIT)] write(expiry::persist)
        => "key" "Removes the expiry of a key.";
    30 @1 "pexpire" -3 "generic" [WRITE FAST NO_VALUES] [one(1, EDIT)] write(expiry::expire, PX)
        => "key ms [NX|XX|GT|LT]" "Sets the lifetime of a key.";
    31 @1 "pexpireat" -3 "generic" [WRITE FAST NO_VALUES] [one(1, EDIT)] write(expiry::expire, PXAT)
        => "key time-ms [NX|XX|GT|LT]" "Sets when a key expires.";
    32 @1 "pexpiretime" 2 "generic" [READONLY FAST NO_TOUCH NO_VALUES] [one(1, GET)]
        read(expiry::ttl, PXAT)
        => "key" "Reads when a key expires, in milliseconds.";
    242 @4 "pfadd" -2 "hyperloglog" [WRITE DENYOOM FAST LINEAR] [one(1, ADD)]
        write(hyperloglog::pfadd)
        => "key [element ...]" "Adds elements to a sketch.";
    243 @4 "pfcount" -2 "hyperloglog" [READONLY LINEAR MAY_REPLICATE] [many(1, -1, 1, "RW access")]
        read(hyperloglog::pfcount) cost(Sum)
        => "key ..." "Estimates the number of distinct elements.";
    244 @4 "pfdebug" 3 "hyperloglog" [WRITE DENYOOM ADMIN NOSCRIPT] [one(2, "RW access")]
        write(hyperloglog::pfdebug)
        => "<GETREG|ENCODING|TODENSE> key" "Inspects or converts a sketch.";
    245 @4 "pfmerge" -2 "hyperloglog" [WRITE DENYOOM LINEAR]
        [one(1, "RW access insert"), many(2, -1, 1, GET)] write(hyperloglog::pfmerge) cost(Sum)
        => "destkey sourcekey ..." "Stores the union of sketches.";
    246 @4 "pfselftest" 1 "hyperloglog" [ADMIN NOSCRIPT] [] read(hyperloglog::pfselftest)
        => "" "Checks the encodings and the estimator.";
    247 @4 "ping" -1 "connection" [FAST SUBSCRIBED] [] read(server::ping) local(Ping)
        => "[message]" "Tests the connection.";
    33 @1 "prefix" -2 "generic" [READONLY ALL_KEYS RANGE_OF_VALUES VERSIONS] []
        reach(Database(Merge::Prefix)) acl(Prefix) read(range::prefix)
        => "prefix [FROM bound] [LIMIT count] [KEYSONLY] [WITHVERSIONS]"
        "Reads the keys with a prefix.";
    34 @1 "psetex" 4 "string" [WRITE DENYOOM] [one(1, PUT)] write(string::setex, PX)
        => "key ms value" "Sets a string that expires.";
    248 @4 "psubscribe" -2 "pubsub" [PUBSUB NOSCRIPT SUBSCRIBED REVEALS] []
        acl(ChannelPatterns) local(Subscribe(Pattern))
        => "pattern ..." "Subscribes to patterns.";
    491 @6 "psync" -3 "server" [ADMIN NOSCRIPT NO_MULTI] [] local(Psync)
        => "replicationid offset" "Refuses a replica.";
    35 @1 "pttl" 2 "generic" [READONLY FAST NO_TOUCH NO_VALUES] [one(1, GET)] read(expiry::ttl, PX)
        => "key" "Reads the milliseconds that a key has left.";
    249 @4 "publish" 3 "pubsub" [PUBSUB FAST MAY_REPLICATE] []
        acl(Channel) write(server::publish)
        => "channel message" "Sends a message to the subscribers on all nodes.";
    250 @4 "pubsub" -2 "pubsub" [REVEALS] [] => "" "Describes the subscriptions on all nodes." {
        251 @4 "pubsub|channels" -2 "pubsub" [PUBSUB] [] local(PubsubChannels(Channel))
            => "[pattern]" "Lists the channels with subscribers.";
        252 @4 "pubsub|help" 2 "pubsub" [] [] local(Help) => "" "Lists the subcommands.";
        253 @4 "pubsub|numpat" 2 "pubsub" [PUBSUB] [] local(PubsubNumpat)
            => "" "Counts the patterns with subscribers.";
        254 @4 "pubsub|numsub" -2 "pubsub" [PUBSUB] [] local(PubsubNumsub(Channel))
            => "[channel ...]" "Counts the subscribers of channels.";
        255 @4 "pubsub|shardchannels" -2 "pubsub" [PUBSUB] [] local(PubsubChannels(Shard))
            => "[pattern]" "Lists the shard channels with subscribers.";
        256 @4 "pubsub|shardnumsub" -2 "pubsub" [PUBSUB] [] local(PubsubNumsub(Shard))
            => "[shardchannel ...]" "Counts the subscribers of shard channels.";
    };
    257 @4 "punsubscribe" -1 "pubsub" [PUBSUB NOSCRIPT SUBSCRIBED] []
        local(Unsubscribe(Pattern)) => "[pattern ...]" "Leaves patterns.";
    258 @4 "quit" -1 "connection" [NOSCRIPT FAST NO_AUTH ALLOW_BUSY IMMEDIATE SUBSCRIBED] []
        local(Quit) => "" "Ends the connection.";
    36 @1 "randomkey" 1 "generic" [READONLY ALL_KEYS] []
        reach(Database(Merge::Random)) read(database::randomkey)
        => "" "Picks a key.";
    37 @1 "range" -3 "generic" [READONLY ALL_KEYS RANGE_OF_VALUES VERSIONS] []
        reach(Database(Merge::Range)) acl(Range) read(range::range)
        => "from to [REV] [LIMIT count] [KEYSONLY] [WITHVERSIONS]"
        "Reads keys in the order of their bytes.";
    259 @4 "readonly" 1 "cluster" [FAST ACL_CONNECTION] [] local(Cluster(ClusterCommand::ReadOnly))
        => "" "Lets a follower serve reads at the cluster port.";
    260 @4 "readwrite" 1 "cluster" [FAST ACL_CONNECTION] []
        local(Cluster(ClusterCommand::ReadWrite))
        => "" "Ends `READONLY`.";
    261 @4 "rename" 3 "generic" [WRITE] [one(1, POP), one(2, PUT)]
        write(key::rename, IfPresent::Replace)
        => "key newkey" "Renames a key.";
    262 @4 "renamenx" 3 "generic" [WRITE FAST] [one(1, POP), one(2, "OW insert")]
        write(key::rename, IfPresent::Keep)
        => "key newkey" "Renames a key if the new name is free.";
    492 @6 "replconf" -1 "server" [ADMIN NOSCRIPT ALLOW_BUSY] [] local(Replconf)
        => "[option value] ..." "Sets options for SYNC.";
    263 @4 "replicaof" 3 "server" [ADMIN NOSCRIPT] [] local(Replicaof)
        => "<<host port>|NO ONE>" "Accepts only NO ONE.";
    264 @4 "reset" 1 "connection" [NOSCRIPT FAST NO_AUTH ALLOW_BUSY IMMEDIATE SUBSCRIBED] []
        local(Reset) => "" "Returns the connection to its first state.";
    421 @5 "restore" -4 "generic" [WRITE DENYOOM DANGEROUS] [one(1, PUT)] write(dump::restore)
        cost(PerByte { argument: 3, factor: 8 })
        => "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]"
        "Creates a key from a reply of `DUMP`.";
    483 @6 "restore-asking" -4 "generic" [WRITE DENYOOM DANGEROUS] [one(1, PUT)]
        write(dump::restore) cost(PerByte { argument: 3, factor: 8 })
        => "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]"
            "As RESTORE. A Redis in cluster mode sends it for MIGRATE.";
    38 @1 "revision" -1 "server" [READONLY FAST ARITY_WAS_EXACT VERSIONS] []
        reach(Database(Merge::Revision)) read(revision::revision)
        => "[KEY key|PREFIX prefix|SLOT slot|PARTITIONS]" "Reads the number of the last change.";
    265 @4 "role" 1 "server" [NOSCRIPT FAST DANGEROUS CATCH_UP ACL_ADMIN] [] local(Role)
        => "" "Replies as a primary does: every node takes writes.";
    266 @4 "rpop" -2 "list" [WRITE FAST] [one(1, POP)] write(list::pop, Right)
        => "key [count]" "Takes elements from the tail.";
    267 @4 "rpoplpush" 3 "list" [WRITE DENYOOM] [one(1, POP), one(2, ADD)] write(list::lmove)
        => "source destination" "Moves the tail of a list to the head of another.";
    268 @4 "rpush" -3 "list" [WRITE DENYOOM FAST] [one(1, ADD)]
        write(list::push, Right, IfAbsent::Create)
        => "key element ..." "Adds elements at the tail.";
    269 @4 "rpushx" -3 "list" [WRITE DENYOOM FAST] [one(1, ADD)]
        write(list::push, Right, IfAbsent::Skip)
        => "key element ..." "Adds at the tail of a list that exists.";
    270 @4 "sadd" -3 "set" [WRITE DENYOOM FAST] [one(1, ADD)] write(set::sadd)
        => "key member ..." "Adds members.";
    271 @4 "save" 1 "server" [ADMIN NOSCRIPT NO_MULTI CATCH_UP] [] local(Save)
        => "" "Writes a snapshot on this node.";
    39 @1 "scan" -2 "generic" [READONLY ALL_KEYS] []
        reach(Database(Merge::Scan)) read(database::scan)
        => "cursor [MATCH pattern] [COUNT count] [TYPE type]" "Lists keys page by page.";
    272 @4 "scard" 2 "set" [READONLY FAST] [one(1, PEEK)] read(collection::len::<Set>)
        => "key" "Counts the members.";
    273 @4 "script" -2 "scripting" [] [] => "" "Manages scripts." {
        484 @6 "script|debug" 3 "scripting" [NOSCRIPT] [] local(ScriptDebug)
            => "<YES|SYNC|NO>" "Accepts only NO.";
        274 @4 "script|exists" -3 "scripting" [NOSCRIPT] []
            reach(Cluster(Merge::Or)) read(script::query)
            => "sha1 ..." "Tests which scripts are loaded.";
        275 @4 "script|flush" -2 "scripting" [NOSCRIPT] []
            reach(Cluster(Merge::Same)) write(script::execute)
            => "[ASYNC|SYNC]" "Unloads all scripts.";
        276 @4 "script|help" 2 "scripting" [] [] local(Help)
            => "" "Lists the subcommands.";
        277 @4 "script|kill" 2 "scripting" [NOSCRIPT ALLOW_BUSY] [] local(ScriptKill)
            => "" "Stops the oldest long script of this node's clients.";
        278 @4 "script|load" 3 "scripting" [NOSCRIPT LUA] [] write(script::load)
            => "script" "Loads a script on all nodes.";
        485 @6 "script|show" 3 "scripting" [NOSCRIPT] []
            reach(Cluster(Merge::Found)) read(script::query)
            => "sha1" "Gives the text of a loaded script.";
        279 @4 "script|writes" 4 "scripting" [NOSCRIPT] []
            reach(Cluster(Merge::Least)) read(script::writes)
            => "<EVAL|EVALSHA|FCALL> script" "Tests whether a script or function may write.";
    };
    280 @4 "sdiff" -2 "set" [READONLY LINEAR] [many(1, -1, 1, GET)] read(set::combine, Diff)
        => "key ..." "Computes a difference.";
    281 @4 "sdiffstore" -3 "set" [WRITE DENYOOM LINEAR] [one(1, PUT), many(2, -1, 1, GET)]
        write(set::store, Diff) => "destination key ..." "Stores a difference.";
    282 @4 "select" 2 "connection" [FAST] [] reach(Select) write(database::select) local(Select)
        => "index" "Chooses one of 16 databases.";
    524 @6 "sentinel" -2 "connection" [NOSCRIPT] []
        => "" "Finds a live node, at the Sentinel port." {
        525 @6 "sentinel|ckquorum" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Ckquorum))
            => "name" "Checks that the cluster has a leader.";
        526 @6 "sentinel|failover" -3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Change))
            => "name" "Fails: `kvctl` manages the cluster.";
        527 @6 "sentinel|get-master-addr-by-name" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::MasterAddress))
            => "name" "Gives the leader's host and Redis port.";
        528 @6 "sentinel|get-primary-addr-by-name" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::MasterAddress))
            => "name" "Is `SENTINEL GET-MASTER-ADDR-BY-NAME`.";
        529 @6 "sentinel|help" 2 "connection" [NOSCRIPT] [] local(Help)
            => "" "Lists the subcommands.";
        530 @6 "sentinel|master" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Master))
            => "name" "Describes the leader.";
        531 @6 "sentinel|masters" 2 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Masters))
            => "" "Describes the leader, in a list.";
        532 @6 "sentinel|monitor" 6 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Change))
            => "name ip port quorum" "Fails: `kvctl` manages the cluster.";
        533 @6 "sentinel|myid" 2 "connection" [NOSCRIPT] [] local(Sentinel(SentinelCommand::Myid))
            => "" "Gives this node's name.";
        534 @6 "sentinel|primaries" 2 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Masters))
            => "" "Is `SENTINEL MASTERS`.";
        535 @6 "sentinel|primary" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Master))
            => "name" "Is `SENTINEL MASTER`.";
        536 @6 "sentinel|remove" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Change))
            => "name" "Fails: `kvctl` manages the cluster.";
        537 @6 "sentinel|replicas" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Replicas))
            => "name" "Lists nothing: every node takes writes.";
        538 @6 "sentinel|reset" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Change))
            => "pattern" "Fails: `kvctl` manages the cluster.";
        539 @6 "sentinel|sentinels" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Sentinels))
            => "name" "Lists the other nodes' Sentinel ports.";
        540 @6 "sentinel|set" -5 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Change))
            => "name <option value> ..." "Fails: `kvctl` manages the cluster.";
        541 @6 "sentinel|slaves" 3 "connection" [NOSCRIPT] []
            local(Sentinel(SentinelCommand::Replicas))
            => "name" "Is `SENTINEL REPLICAS`.";
    };
    40 @1 "set" -3 "string" [WRITE DENYOOM GET_OPTION] [one(1, SWAP)]
        acl(ReadIfGet) leveled_write(string::set)
        => "key value [NX|XX|IFEQ old|IFNE old|IFDEQ digest|IFDNE digest] [GET] [EX seconds|PX \
            ms|EXAT time|PXAT time-ms|KEEPTTL]"
        "Sets a string.";
    283 @4 "setbit" 4 "bitmap" [WRITE DENYOOM] [one(1, SWAP)] write(bitmap::setbit)
        => "key offset value" "Sets a bit.";
    41 @1 "setex" 4 "string" [WRITE DENYOOM] [one(1, PUT)] write(string::setex, EX)
        => "key seconds value" "Sets a string that expires.";
    42 @1 "setnx" 3 "string" [WRITE DENYOOM FAST] [one(1, "OW insert")] write(string::msetnx)
        => "key value" "Sets a string if the key is absent.";
    284 @4 "setrange" 4 "string" [WRITE DENYOOM] [one(1, EDIT)] write(string::setrange)
        => "key offset value" "Overwrites a part of a string.";
    285 @4 "shutdown" -1 "server" [ADMIN NOSCRIPT NO_MULTI ALLOW_BUSY] [] local(Shutdown)
        => "[NOSAVE|SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]"
            "Fails: a signal stops a node.";
    286 @4 "sinter" -2 "set" [READONLY LINEAR] [many(1, -1, 1, GET)] read(set::combine, Inter)
        => "key ..." "Computes an intersection.";
    287 @4 "sintercard" -3 "set" [READONLY LINEAR] [counted(1, GET)] read(set::sintercard)
        => "numkeys key ... [LIMIT limit]" "Counts an intersection.";
    288 @4 "sinterstore" -3 "set" [WRITE DENYOOM LINEAR] [one(1, EDIT), many(2, -1, 1, GET)]
        write(set::store, Inter) => "destination key ..." "Stores an intersection.";
    289 @4 "sismember" 3 "set" [READONLY FAST] [one(1, PEEK)] read(set::sismember)
        => "key member" "Tests for a member.";
    290 @4 "slaveof" 3 "server" [ADMIN NOSCRIPT] [] local(Replicaof)
        => "<<host port>|NO ONE>" "Accepts only NO ONE.";
    291 @4 "slowlog" -2 "server" [] [] => "" "Lists slow requests on this node." {
        292 @4 "slowlog|get" -2 "server" [ADMIN REVEALS] [] local(SlowlogGet)
            => "[count]" "Gives the latest ones, with the stages of a write.";
        293 @4 "slowlog|help" 2 "server" [] [] local(Help) => "" "Lists the subcommands.";
        294 @4 "slowlog|len" 2 "server" [ADMIN REVEALS] [] local(SlowlogLen) => "" "Counts them.";
        295 @4 "slowlog|reset" 2 "server" [ADMIN REVEALS] [] local(SlowlogReset)
            => "" "Forgets them.";
    };
    296 @4 "smembers" 2 "set" [READONLY] [one(1, GET)] read(set::smembers)
        => "key" "Lists the members.";
    297 @4 "smismember" -3 "set" [READONLY FAST] [one(1, GET)] read(set::smismember)
        => "key member ..." "Tests for several members.";
    298 @4 "smove" 4 "set" [WRITE FAST] [one(1, POP), one(2, ADD)] write(set::smove)
        => "source destination member" "Moves a member between sets.";
    299 @4 "sort" -2 "generic" [WRITE DENYOOM LINEAR DANGEROUS ACL_COLLECTIONS]
        [one(1, GET), after(2, "STORE", PUT)]
        reach(Patterns) acl(SortPatterns) write(sort::sort)
        => "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE \
            destination]" "Sorts a collection, and may store the result.";
    300 @4 "sort_ro" -2 "generic" [READONLY ALL_KEYS LINEAR DANGEROUS ACL_COLLECTIONS] [one(1, GET)]
        reach(Patterns) acl(SortPatterns) read(sort::sort_ro)
        => "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]"
        "Sorts a collection.";
    301 @4 "spop" -2 "set" [WRITE FAST] [one(1, POP)] write(set::spop)
        => "key [count]" "Takes random members.";
    302 @4 "spublish" 3 "pubsub" [PUBSUB FAST MAY_REPLICATE SHARDED] [one(1, "not_key")]
        acl(Channel) write(server::spublish)
        => "shardchannel message" "Sends a message on a shard channel.";
    303 @4 "srandmember" -2 "set" [READONLY] [one(1, GET)] read(set::srandmember)
        => "key [count]" "Picks members.";
    304 @4 "srem" -3 "set" [WRITE FAST] [one(1, DEL)] write(set::srem)
        => "key member ..." "Removes members.";
    305 @4 "sscan" -3 "set" [READONLY] [one(1, GET)] read(set::sscan)
        => "key cursor [MATCH pattern] [COUNT count]" "Lists members page by page.";
    306 @4 "ssubscribe" -2 "pubsub" [PUBSUB NOSCRIPT SUBSCRIBED REVEALS] [many(1, -1, 1, "not_key")]
        acl(Channels) local(Subscribe(Shard)) => "shardchannel ..." "Subscribes to shard channels.";
    43 @1 "strlen" 2 "string" [READONLY FAST] [one(1, PEEK)] read(string::strlen)
        => "key" "Counts the bytes of a string.";
    307 @4 "subscribe" -2 "pubsub" [PUBSUB NOSCRIPT SUBSCRIBED REVEALS] []
        acl(Channels) local(Subscribe(Channel))
        => "channel ..." "Subscribes to channels.";
    308 @4 "substr" 4 "string" [READONLY] [one(1, GET)] read(string::getrange)
        => "key start end" "Reads a part of a string.";
    309 @4 "sunion" -2 "set" [READONLY LINEAR] [many(1, -1, 1, GET)] read(set::combine, Union)
        => "key ..." "Computes a union.";
    310 @4 "sunionstore" -3 "set" [WRITE DENYOOM LINEAR] [one(1, PUT), many(2, -1, 1, GET)]
        write(set::store, Union) => "destination key ..." "Stores a union.";
    311 @4 "sunsubscribe" -1 "pubsub" [PUBSUB NOSCRIPT SUBSCRIBED] [many(1, -1, 1, "not_key")]
        local(Unsubscribe(Shard)) => "[shardchannel ...]" "Leaves shard channels.";
    312 @4 "swapdb" 3 "server" [WRITE FAST DANGEROUS] [] reach(Swap) write(database::swapdb)
        => "index1 index2" "Exchanges two databases.";
    493 @6 "sync" 1 "server" [ADMIN NOSCRIPT NO_MULTI REVEALS] [] acl(AllKeys) local(Sync)
        => "" "Sends an RDB file, and closes the connection.";
    313 @4 "time" 1 "server" [FAST] [] read(server::time) => "" "Reads the cluster's time.";
    314 @4 "touch" -2 "generic" [READONLY FAST NO_VALUES SEPARABLE] [many(1, -1, 1, PEEK)]
        read(key::exists)
        => "key ..." "Counts the keys that exist, and resets their idle time.";
    44 @1 "transaction" -3 "transactions" [NOSCRIPT WRITE NO_MULTI TRANSACTION] []
        acl(Guards) write(transaction::guards)
        => "guards [key version ...] [count argument ...]"
        "Runs commands if keys have their versions.";
    543 @6 "trimslots" -5 "server" [ADMIN NOSCRIPT] [] local(Cluster(ClusterCommand::Change))
        => "RANGES numranges <startslot endslot> ..." "Fails: `kvctl` manages the cluster.";
    45 @1 "ttl" 2 "generic" [READONLY FAST NO_TOUCH NO_VALUES] [one(1, GET)] read(expiry::ttl, EX)
        => "key" "Reads the seconds that a key has left.";
    46 @1 "type" 2 "generic" [READONLY FAST NO_TOUCH NO_VALUES] [one(1, PEEK)] read(key::type_of)
        => "key" "Names the type of a key.";
    47 @1 "unlink" -2 "generic" [WRITE FAST SEPARABLE] [many(1, -1, 1, "RM delete")] write(key::del)
        => "key ..." "Deletes keys.";
    315 @4 "unsubscribe" -1 "pubsub" [PUBSUB NOSCRIPT SUBSCRIBED] []
        local(Unsubscribe(Channel)) => "[channel ...]" "Leaves channels.";
    316 @4 "unwatch" 1 "transactions" [NOSCRIPT FAST ALLOW_BUSY] [] local(Unwatch)
        => "" "Forgets the watched keys.";
    48 @1 "version" -2 "generic" [READONLY FAST NO_TOUCH NO_VALUES SEPARABLE VERSIONS]
        [many(1, -1, 1, PEEK)] read(version::version)
        => "key ..." "Reads the versions of keys.";
    317 @4 "wait" 3 "generic" [NOSCRIPT AWAITS_NODES ACL_CONNECTION] [] local(Wait)
        => "numreplicas timeout" "Counts the other nodes that have all writes.";
    486 @6 "waitaof" 4 "generic" [NOSCRIPT AWAITS_NODES ACL_CONNECTION] [] local(WaitAof)
        => "numlocal numreplicas timeout" "Counts the nodes that have synced all writes.";
    318 @4 "watch" -2 "transactions" [NOSCRIPT FAST ALLOW_BUSY IMMEDIATE NO_VALUES]
        [many(1, -1, 1, PEEK)]
        local(Watch) => "key ..." "Makes EXEC depend on keys.";
    319 @4 "xack" -4 "stream" [WRITE FAST] [one(1, EDIT)] write(stream::xack)
        => "key group id ..." "Acknowledges pending entries.";
    439 @6 "xackdel" -6 "stream" [WRITE FAST] [one(1, "RW update delete")] write(stream::xackdel)
        => "key group [KEEPREF|DELREF|ACKED] IDS count id ..." "Acknowledges and deletes entries.";
    320 @4 "xadd" -5 "stream" [WRITE DENYOOM FAST] [one(1, EDIT)] leveled_write(stream::xadd)
        => "key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO producer|IDMP producer message] \
            [<MAXLEN|MINID> [=|~] threshold [LIMIT count]] <*|id> <field value> ..."
        "Appends an entry.";
    321 @4 "xautoclaim" -6 "stream" [WRITE FAST] [one(1, DEL)] write(stream::xautoclaim)
        => "key group consumer min-idle-time start [COUNT count] [JUSTID]"
        "Takes over idle entries page by page.";
    442 @6 "xcfgset" -2 "stream" [WRITE FAST] [one(1, EDIT)] write(stream::xcfgset)
        => "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]"
        "Sets how long a stream detects repeated messages.";
    322 @4 "xclaim" -6 "stream" [WRITE FAST] [one(1, EDIT)] write(stream::xclaim)
        => "key group consumer min-idle-time id ... [IDLE ms] [TIME time-ms] [RETRYCOUNT count] \
            [FORCE] [JUSTID] [LASTID id]" "Takes over pending entries.";
    323 @4 "xdel" -3 "stream" [WRITE FAST] [one(1, DEL)] write(stream::xdel)
        => "key id ..." "Deletes entries.";
    440 @6 "xdelex" -5 "stream" [WRITE FAST] [one(1, DEL)] write(stream::xdelex)
        => "key [KEEPREF|DELREF|ACKED] IDS count id ..." "Deletes entries with regard to groups.";
    324 @4 "xgroup" -2 "stream" [] [] => "" "Manages consumer groups." {
        325 @4 "xgroup|create" -5 "stream" [WRITE DENYOOM] [one(2, ADD)]
            write(stream::xgroup_create)
            => "key groupname <id|$> [MKSTREAM] [ENTRIESREAD entries-read]" "Creates a group.";
        326 @4 "xgroup|createconsumer" 5 "stream" [WRITE DENYOOM] [one(2, ADD)]
            write(stream::xgroup_createconsumer)
            => "key groupname consumername" "Creates a consumer.";
        327 @4 "xgroup|delconsumer" 5 "stream" [WRITE] [one(2, DEL)]
            write(stream::xgroup_delconsumer)
            => "key groupname consumername" "Deletes a consumer.";
        328 @4 "xgroup|destroy" 4 "stream" [WRITE] [one(2, DEL)] write(stream::xgroup_destroy)
            => "key groupname" "Deletes a group.";
        329 @4 "xgroup|help" 2 "stream" [] [] local(Help) => "" "Lists the subcommands.";
        330 @4 "xgroup|setid" -5 "stream" [WRITE] [one(2, EDIT)]
            leveled_write(stream::xgroup_setid)
            => "key groupname <id|$> [ENTRIESREAD entries-read]" "Sets where a group continues.";
    };
    443 @6 "xidmprecord" 5 "stream" [WRITE DENYOOM FAST] [one(1, EDIT)] write(stream::xidmprecord)
        => "key producer message id" "Records which message an entry is.";
    331 @4 "xinfo" -2 "stream" [] [] => "" "Describes streams." {
        332 @4 "xinfo|consumers" 4 "stream" [READONLY] [one(2, GET)]
            read(stream::xinfo_consumers)
            => "key groupname" "Describes the consumers of a group.";
        333 @4 "xinfo|groups" 3 "stream" [READONLY] [one(2, GET)] read(stream::xinfo_groups)
            => "key" "Describes the groups of a stream.";
        334 @4 "xinfo|help" 2 "stream" [] [] local(Help) => "" "Lists the subcommands.";
        335 @4 "xinfo|stream" -3 "stream" [READONLY] [one(2, GET)] read(stream::xinfo_stream)
            => "key [FULL [COUNT count]]" "Describes a stream.";
    };
    336 @4 "xlen" 2 "stream" [READONLY FAST] [one(1, PEEK)] read(collection::len::<Stream>)
        => "key" "Counts the entries.";
    441 @6 "xnack" -7 "stream" [WRITE FAST] [one(1, EDIT)] write(stream::xnack)
        => "key group <SILENT|FAIL|FATAL> IDS count id ... [RETRYCOUNT count] [FORCE]"
        "Releases pending entries for other consumers.";
    337 @4 "xpending" -3 "stream" [READONLY] [one(1, GET)] read(stream::xpending)
        => "key group [[IDLE min-idle-time] start end count [consumer]]" "Lists pending entries.";
    338 @4 "xrange" -4 "stream" [READONLY] [one(1, GET)] read(stream::xrange, Forward)
        => "key start end [COUNT count]" "Reads a range of ids.";
    339 @4 "xread" -4 "stream" [READONLY BLOCKING] [streams(1, GET)]
        newer(stream::reads_last) leveled_read(stream::xread) leveled_write(stream::xread_blocking)
        => "[COUNT count] [BLOCK ms] STREAMS key ... id ..." "Reads or awaits newer entries.";
    340 @4 "xreadgroup" -7 "stream" [WRITE BLOCKING] [streams(4, GET)]
        leveled_write(stream::xreadgroup)
        => "GROUP group consumer [COUNT count] [BLOCK ms] [CLAIM min-idle-time] [NOACK] STREAMS \
            key ... id ..."
        "Reads or awaits entries as a consumer.";
    341 @4 "xrevrange" -4 "stream" [READONLY] [one(1, GET)] read(stream::xrange, Reverse)
        => "key end start [COUNT count]" "Reads a range of ids, newest first.";
    342 @4 "xsetid" -3 "stream" [WRITE DENYOOM FAST] [one(1, EDIT)] write(stream::xsetid)
        => "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-entry-id]"
        "Sets the counters of a stream.";
    343 @4 "xtrim" -4 "stream" [WRITE] [one(1, DEL)] leveled_write(stream::xtrim)
        => "key <MAXLEN|MINID> [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]"
        "Removes the oldest entries.";
    344 @4 "zadd" -4 "sorted-set" [WRITE DENYOOM FAST] [one(1, EDIT)]
        write(sorted_set::zadd, Mode::Add)
        => "key [NX|XX] [GT|LT] [CH] [INCR] <score member> ..." "Sets the scores of members.";
    345 @4 "zcard" 2 "sorted-set" [READONLY FAST] [one(1, PEEK)] read(collection::len::<SortedSet>)
        => "key" "Counts the members.";
    346 @4 "zcount" 4 "sorted-set" [READONLY FAST] [one(1, GET)] read(sorted_set::zcount, Score)
        => "key min max" "Counts a range of scores.";
    347 @4 "zdiff" -3 "sorted-set" [READONLY LINEAR] [counted(1, GET)]
        read(sorted_set::combine, Diff)
        => "numkeys key ... [WITHSCORES]" "Computes a difference.";
    348 @4 "zdiffstore" -4 "sorted-set" [WRITE DENYOOM LINEAR] [one(1, PUT), counted(2, GET)]
        write(sorted_set::store, Diff) => "destination numkeys key ..." "Stores a difference.";
    349 @4 "zincrby" 4 "sorted-set" [WRITE DENYOOM FAST] [one(1, SWAP)]
        write(sorted_set::zadd, Mode::Increment)
        => "key increment member" "Adds to a score.";
    350 @4 "zinter" -3 "sorted-set" [READONLY LINEAR] [counted(1, GET)]
        newer(sorted_set::aggregates_count) read(sorted_set::combine, Inter)
        => "numkeys key ... [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>] [WITHSCORES]"
        "Computes an intersection.";
    351 @4 "zintercard" -3 "sorted-set" [READONLY LINEAR] [counted(1, GET)]
        read(sorted_set::zintercard) => "numkeys key ... [LIMIT limit]" "Counts an intersection.";
    352 @4 "zinterstore" -4 "sorted-set" [WRITE DENYOOM LINEAR] [one(1, PUT), counted(2, GET)]
        newer(sorted_set::aggregates_count) write(sorted_set::store, Inter)
        => "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>]"
        "Stores an intersection.";
    353 @4 "zlexcount" 4 "sorted-set" [READONLY FAST] [one(1, GET)] read(sorted_set::zcount, Lex)
        => "key min max" "Counts a range of members.";
    354 @4 "zmpop" -4 "sorted-set" [WRITE] [counted(1, POP)]
        write(collection::multi_pop::<SortedSet>)
        => "numkeys key ... <MIN|MAX> [COUNT count]" "Takes from the first set with members.";
    355 @4 "zmscore" -3 "sorted-set" [READONLY FAST] [one(1, GET)] read(sorted_set::zmscore)
        => "key member ..." "Reads several scores.";
    356 @4 "zpopmax" -2 "sorted-set" [WRITE FAST] [one(1, POP)] write(sorted_set::zpop, Right)
        => "key [count]" "Takes the highest members.";
    357 @4 "zpopmin" -2 "sorted-set" [WRITE FAST] [one(1, POP)] write(sorted_set::zpop, Left)
        => "key [count]" "Takes the lowest members.";
    358 @4 "zrandmember" -2 "sorted-set" [READONLY] [one(1, GET)] read(sorted_set::zrandmember)
        => "key [count [WITHSCORES]]" "Picks members.";
    359 @4 "zrange" -4 "sorted-set" [READONLY] [one(1, GET)] read(sorted_set::zrange)
        => "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]"
        "Reads a range.";
    360 @4 "zrangebylex" -4 "sorted-set" [READONLY] [one(1, GET)]
        read(sorted_set::zrange_by, Lex, Forward)
        => "key min max [LIMIT offset count]" "Reads a range of members.";
    361 @4 "zrangebyscore" -4 "sorted-set" [READONLY] [one(1, GET)]
        read(sorted_set::zrange_by, Score, Forward)
        => "key min max [WITHSCORES] [LIMIT offset count]" "Reads a range of scores.";
    362 @4 "zrangestore" -5 "sorted-set" [WRITE DENYOOM LINEAR] [one(1, PUT), one(2, GET)]
        write(sorted_set::zrangestore)
        => "dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]" "Stores a range.";
    363 @4 "zrank" -3 "sorted-set" [READONLY FAST ARITY_WAS_EXACT] [one(1, GET)]
        read(sorted_set::zrank, Forward)
        => "key member [WITHSCORE]" "Counts the members below one.";
    364 @4 "zrem" -3 "sorted-set" [WRITE FAST] [one(1, DEL)] write(sorted_set::zrem)
        => "key member ..." "Removes members.";
    365 @4 "zremrangebylex" 4 "sorted-set" [WRITE] [one(1, DEL)] write(sorted_set::zremrange, Lex)
        => "key min max" "Removes a range of members.";
    366 @4 "zremrangebyrank" 4 "sorted-set" [WRITE] [one(1, DEL)] write(sorted_set::zremrange, Rank)
        => "key start stop" "Removes a range of ranks.";
    367 @4 "zremrangebyscore" 4 "sorted-set" [WRITE] [one(1, DEL)]
        write(sorted_set::zremrange, Score)
        => "key min max" "Removes a range of scores.";
    368 @4 "zrevrange" -4 "sorted-set" [READONLY] [one(1, GET)]
        read(sorted_set::zrange_by, Rank, Reverse)
        => "key start stop [WITHSCORES]" "Reads a range of ranks, highest first.";
    369 @4 "zrevrangebylex" -4 "sorted-set" [READONLY] [one(1, GET)]
        read(sorted_set::zrange_by, Lex, Reverse)
        => "key max min [LIMIT offset count]" "Reads a range of members, highest first.";
    370 @4 "zrevrangebyscore" -4 "sorted-set" [READONLY] [one(1, GET)]
        read(sorted_set::zrange_by, Score, Reverse)
        => "key max min [WITHSCORES] [LIMIT offset count]"
        "Reads a range of scores, highest first.";
    371 @4 "zrevrank" -3 "sorted-set" [READONLY FAST ARITY_WAS_EXACT] [one(1, GET)]
        read(sorted_set::zrank, Reverse)
        => "key member [WITHSCORE]" "Counts the members above one.";
    372 @4 "zscan" -3 "sorted-set" [READONLY] [one(1, GET)]
        newer(sorted_set::omits_scores) read(sorted_set::zscan)
        => "key cursor [MATCH pattern] [COUNT count] [NOSCORES]" "Lists members page by page.";
    373 @4 "zscore" 3 "sorted-set" [READONLY FAST] [one(1, GET)] read(sorted_set::zscore)
        => "key member" "Reads a score.";
    374 @4 "zunion" -3 "sorted-set" [READONLY LINEAR] [counted(1, GET)]
        newer(sorted_set::aggregates_count) read(sorted_set::combine, Union)
        => "numkeys key ... [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>] [WITHSCORES]"
        "Computes a union.";
    375 @4 "zunionstore" -4 "sorted-set" [WRITE DENYOOM LINEAR] [one(1, PUT), counted(2, GET)]
        newer(sorted_set::aggregates_count) write(sorted_set::store, Union)
        => "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>]"
        "Stores a union.";
};

/// A command of the nodes themselves. A client's lookup does not find it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Internal {
    Evict,
    Sample,
    Users,
    Unmove,
    Unpop,
    Unread,
    Unzpop,
    Seal,
    Remap,
    Shared,
    Share,
    Relayout,
    Settle,
    Skip,
    Observe,
    Confirm,
    Step,
    WritingStep,
    GrowingStep,
    Draft,
    Fetch,
    Place,
    Drafted,
    ScriptStep,
    Brief,
    Remember,
    Listen,
    Origin,
    TryMset,
}

impl Internal {
    pub(super) fn spec(self) -> &'static Spec {
        &INTERNAL[self as usize]
    }
}

/// In the order of [`Internal`].
pub(super) static INTERNAL: &[Spec] = table! {
    392 @5 "evict" -1 "server" [] [] write(eviction::evict) => "" "";
    393 @5 "sample" 2 "server" [] [] read(eviction::sample) => "" "";
    394 @5 "users" 2 "server" [AT_LEADER] [] read(users::newer) => "" "";
    428 @6 "unmove" 8 "server" [] [one(1, EDIT), one(5, EDIT)]
        write(put_back::unmove) => "" "";
    429 @6 "unpop" -6 "server" [] [one(1, EDIT)] write(put_back::unpop) => "" "";
    430 @6 "unread" -7 "server" [] [many(4, -1, 3, EDIT)] write(put_back::unread) => "" "";
    431 @6 "unzpop" -7 "server" [] [one(1, EDIT)] write(put_back::unzpop) => "" "";
    544 @6 "seal" -4 "server" [] [] reach(Group) write(partition::seal) => "" "";
    545 @6 "remap" 3 "server" [] [] reach(Group) write(partition::remap) => "" "";
    546 @6 "shared" 1 "server" [AT_LEADER] [] reach(Group) read(partition::shared) => "" "";
    547 @6 "share" 3 "server" [] [] reach(Cluster(Merge::Same)) write(partition::share) => "" "";
    548 @6 "relayout" 3 "server" [] [] reach(Group) write(partition::relayout) => "" "";
    549 @7 "settle" 3 "server" [] [one(1, EDIT)] write(put_back::settle) => "" "";
    550 @7 "skip" 2 "server" [] [] reach(Group) write(partition::skip) => "" "";
    551 @7 "observe" 2 "server" [ACROSS FAST] [] read(across::observe) => "" "";
    552 @7 "confirm" 2 "server" [ACROSS FAST] [] read(across::confirm) => "" "";
    553 @7 "step" 2 "server" [ACROSS] [] write(across::misplaced_step) => "" "";
    554 @7 "writingstep" 2 "server" [ACROSS WRITE] [] write(across::misplaced_step) => "" "";
    555 @7 "growingstep" 2 "server" [ACROSS WRITE DENYOOM] [] write(across::misplaced_step)
        => "" "";
    556 @7 "draft" 2 "server" [ACROSS AT_LEADER] [] read(across::without_effect) => "" "";
    557 @7 "fetch" -2 "server" [READONLY] [one(1, GET)] read(across::fetch) => "" "";
    558 @7 "place" -3 "server" [WRITE] [one(1, PUT)] write(across::place) => "" "";
    559 @7 "drafted" -1 "server" [ACROSS FAST] [] read(across::without_effect) => "" "";
    560 @7 "scriptstep" 2 "server" [ACROSS LUA] [] write(across::misplaced_step) => "" "";
    561 @7 "brief" 4 "server" [FAST] [] read(across::brief) => "" "";
    562 @7 "remember" 2 "server" [] [] write(across::remember) => "" "";
    563 @7 "listen" 3 "server" [FAST] [one(1, GET)] write(across::listen) => "" "";
    564 @7 "origin" 3 "server" [READONLY FAST] [one(1, GET)] read(put_back::origin) => "" "";
    603 @7 "trymset" -5 "server" [READONLY] [many(2, -1, 3, PEEK)] read(json::set::try_mset)
        => "" "";
};
