//! Finds the function of a local command.

use bytes::Bytes;
use squall_kvserver_core::command::prelude::Outcome;
use squall_kvserver_core::command::{Call, Local, flag};
use squall_resp::Frame;

use super::{
    acl, changes, client, cluster, command_log, config, debug, describe, export, fixed, hot_keys,
    info, latency, memory, migrate, monitor, multi, pause, persistence, pubsub, replication, role,
    scripts, sentinel, session, stats, sync, tracking,
};
use crate::Connection;

/// Executes a local command, and returns its first reply. The others are `connection.trailing`.
pub fn run(connection: &mut Connection, command: Local, call: &Call) -> Frame {
    if let Err(error) = connection.prepare_local(call) {
        return connection.recorded(call, error);
    }
    let reply = call_function(connection, command, &call.args).unwrap_or_else(|error| error);
    if !call.spec.has(flag::FAST) {
        // A pipeline of such commands never waits otherwise.
        std::thread::yield_now();
    }
    connection.recorded(call, reply)
}

fn call_function(connection: &mut Connection, command: Local, args: &[Bytes]) -> Outcome {
    match command {
        Local::AclCat => describe::categories(args),
        Local::AclDeluser => acl::deluser(connection, args),
        Local::AclDryrun => acl::dryrun(connection, args),
        Local::AclGenpass => acl::genpass(args),
        Local::AclGetuser => acl::getuser(connection, args),
        Local::AclList => acl::list(connection),
        Local::AclLog => acl::log(connection, args),
        Local::AclNoFile => Err(fixed::NO_ACL_FILE),
        Local::AclSetuser => acl::setuser(connection, args),
        Local::AclUsage => acl::usage(connection, args),
        Local::AclUsers => acl::users(connection),
        Local::AclWhoami => acl::whoami(connection),
        Local::Auth => session::auth(connection, args),
        Local::Bgrewriteaof => persistence::bgrewriteaof(connection),
        Local::Bgsave => persistence::bgsave(connection, args),
        Local::Changes => changes::changes(connection, args),
        Local::ClientCaching => tracking::caching(connection, args),
        Local::ClientCapa => client::capa(connection, args),
        Local::ClientGetname => client::getname(connection),
        Local::ClientGetredir => tracking::getredir(connection),
        Local::ClientId => client::id(connection),
        Local::ClientImportSource => client::import_source(args),
        Local::ClientInfo => client::info(connection),
        Local::ClientKill => client::kill(connection, args),
        Local::ClientList => client::list(connection, args),
        Local::ClientNoEvict => client::no_evict(connection, args),
        Local::ClientNoTouch => client::no_touch(connection, args),
        Local::ClientPause => pause::pause(connection, args),
        Local::ClientReply => client::reply(connection, args),
        Local::ClientSetinfo => client::setinfo(connection, args),
        Local::ClientSetname => client::setname(connection, args),
        Local::ClientTracking => tracking::tracking(connection, args),
        Local::ClientTrackinginfo => tracking::info(connection),
        Local::ClientUnblock => client::unblock(connection, args),
        Local::ClientUnpause => pause::unpause(connection),
        Local::Cluster(command) => cluster::run(connection, command, args),
        Local::ClusterKeyslot => fixed::keyslot(args),
        Local::CommandCount => describe::count(),
        Local::CommandDocs => describe::docs(args),
        Local::CommandGetkeys => describe::getkeys(args),
        Local::CommandGetkeysandflags => describe::getkeysandflags(args),
        Local::CommandInfo => describe::info(args),
        Local::CommandList => describe::list(args),
        Local::ConfigGet => config::get(connection, args),
        Local::ConfigResetstat => stats::reset(connection),
        Local::ConfigRewrite => Err(fixed::NO_CONFIG_REWRITE),
        Local::ConfigSet => config::set(connection, args),
        Local::DebugError => debug::error(args),
        Local::DebugLog => debug::log(args),
        Local::DebugProtocol => debug::protocol(connection, args),
        Local::DebugSleep => debug::sleep(connection, args),
        Local::Discard => multi::discard(connection),
        Local::Echo => session::echo(args),
        Local::Exec => multi::exec(connection, args, run),
        Local::Export => export::export(connection, args),
        Local::Failover => replication::failover(connection, args),
        Local::FunctionStats => scripts::stats(connection),
        Local::Hello => session::hello(connection, args),
        Local::Help => describe::help(args),
        Local::HotkeysGet => hot_keys::get(connection),
        Local::HotkeysReset => hot_keys::reset(connection),
        Local::HotkeysStart => hot_keys::start(connection, args),
        Local::HotkeysStop => hot_keys::stop(connection),
        Local::Info => info::info(connection, args),
        Local::Lastsave => persistence::lastsave(),
        Local::LatencyDoctor => latency::advice(connection),
        Local::LatencyGraph => latency::graph(connection, args),
        Local::LatencyHistogram => latency::histogram(connection, args),
        Local::LatencyHistory => latency::history(connection, args),
        Local::LatencyLatest => latency::latest(connection),
        Local::LatencyReset => latency::reset(connection, args),
        Local::Lolwut => fixed::lolwut(connection.front.cluster.status.redis_version(), args),
        Local::MemoryDoctor => memory::advice(connection),
        Local::MemoryStats => memory::stats(connection),
        Local::Migrate => migrate::migrate(connection, args),
        Local::ModuleList => Ok(super::modules::list(connection.front)),
        Local::Monitor => monitor::monitor(connection),
        Local::Multi => multi::multi(connection),
        Local::NoModules => Err(fixed::NO_MODULES),
        Local::ObjectFreq | Local::ObjectIdletime => memory::object(connection, args, command),
        Local::Ping => session::ping(connection, args),
        Local::Psync => sync::psync(connection),
        Local::PubsubChannels(topic) => pubsub::channels(connection, args, topic),
        Local::PubsubNumpat => pubsub::numpat(connection),
        Local::PubsubNumsub(topic) => pubsub::numsub(connection, args, topic),
        Local::Quit => session::quit(connection),
        Local::RefuseImport => Err(fixed::NO_IMPORT),
        Local::Replconf => sync::replconf(connection, args),
        Local::Replicaof => replication::replicaof(args),
        Local::Reset => session::reset(connection),
        Local::Role => role::role(connection),
        Local::Save => persistence::save(connection),
        Local::ScriptDebug => fixed::script_debug(args),
        Local::ScriptKill => scripts::kill(connection, args),
        Local::Select => session::select(connection, args),
        Local::Sentinel(command) => sentinel::run(connection, command, args),
        Local::Shutdown => fixed::shutdown(args),
        Local::SlowlogGet => command_log::get(connection, args),
        Local::SlowlogLen => command_log::len(connection, args),
        Local::SlowlogReset => command_log::reset(connection, args),
        Local::Subscribe(topic) => pubsub::subscribe(connection, args, topic),
        Local::Sync => sync::sync(connection),
        Local::Unsubscribe(topic) => pubsub::unsubscribe(connection, args, topic),
        Local::Unwatch => multi::unwatch(connection),
        Local::Wait => replication::wait(connection, args),
        Local::WaitAof => replication::wait_aof(connection, args),
        Local::Watch => multi::watch(connection, args),
    }
}
