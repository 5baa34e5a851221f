//! The names of the commands that a connection executes itself. The front end dispatches on them,
//! so the table needs none of its code.

use squall_resp::Frame;

/// A command that a connection executes itself. Some variants serve several rows of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Local {
    AclCat,
    AclDeluser,
    AclDryrun,
    AclGenpass,
    AclGetuser,
    AclList,
    AclLog,
    AclNoFile,
    AclSetuser,
    AclUsage,
    AclUsers,
    AclWhoami,
    Auth,
    Bgrewriteaof,
    Bgsave,
    Changes,
    ClientCaching,
    ClientCapa,
    ClientGetname,
    ClientGetredir,
    ClientId,
    ClientImportSource,
    ClientInfo,
    ClientKill,
    ClientList,
    ClientNoEvict,
    ClientNoTouch,
    ClientPause,
    ClientReply,
    ClientSetinfo,
    ClientSetname,
    ClientTracking,
    ClientTrackinginfo,
    ClientUnblock,
    ClientUnpause,
    Cluster(ClusterCommand),
    ClusterKeyslot,
    CommandCount,
    CommandDocs,
    CommandGetkeys,
    CommandGetkeysandflags,
    CommandInfo,
    CommandList,
    ConfigGet,
    ConfigResetstat,
    ConfigRewrite,
    ConfigSet,
    DebugError,
    DebugLog,
    DebugProtocol,
    DebugSleep,
    Discard,
    Echo,
    Exec,
    Export,
    Failover,
    FunctionStats,
    Hello,
    Help,
    HotkeysGet,
    HotkeysReset,
    HotkeysStart,
    HotkeysStop,
    Info,
    Lastsave,
    LatencyDoctor,
    LatencyGraph,
    LatencyHistogram,
    LatencyHistory,
    LatencyLatest,
    LatencyReset,
    Lolwut,
    MemoryDoctor,
    MemoryStats,
    Migrate,
    ModuleList,
    Monitor,
    Multi,
    NoModules,
    ObjectFreq,
    ObjectIdletime,
    Ping,
    Psync,
    PubsubChannels(Topic),
    PubsubNumpat,
    PubsubNumsub(Topic),
    Quit,
    RefuseImport,
    Replconf,
    Replicaof,
    Reset,
    Role,
    Save,
    ScriptDebug,
    ScriptKill,
    Select,
    Sentinel(SentinelCommand),
    Shutdown,
    SlowlogGet,
    SlowlogLen,
    SlowlogReset,
    Subscribe(Topic),
    Sync,
    Unsubscribe(Topic),
    Unwatch,
    Wait,
    WaitAof,
    Watch,
}

/// A command of the cluster port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    Asking,
    /// Would change nodes or slots.
    Change,
    /// Lists something that a cluster of one shard never has.
    Empty,
    FailureReports,
    Info,
    Myid,
    Myshardid,
    Nodes,
    ReadOnly,
    ReadWrite,
    Replicas,
    Shards,
    Slots,
}

/// A subcommand of `SENTINEL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentinelCommand {
    /// Would change what is monitored, or start a failover.
    Change,
    Ckquorum,
    Master,
    MasterAddress,
    Masters,
    Myid,
    Replicas,
    Sentinels,
}

/// What a subscription names. Nodes send each other these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    Channel = 0,
    Pattern = 1,
    Shard = 2,
}

impl Topic {
    pub const ALL: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::Shard];

    /// Returns the first item of a push, such as `pmessage` for `message`.
    pub fn label(self, word: &str) -> Frame {
        [["", "p", "s"][self as usize], word].concat().into()
    }
}
