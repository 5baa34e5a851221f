//! The numbers of the format: value encodings, other records, flags and versions.

pub const STRING: u8 = 0;
pub const LIST: u8 = 1;
pub const SET: u8 = 2;
pub const ZSET_TEXT: u8 = 3;
pub const HASH: u8 = 4;
pub const ZSET: u8 = 5;
pub const MODULE_UNTAGGED: u8 = 6;
pub const MODULE: u8 = 7;
pub const HASH_ZIPMAP: u8 = 9;
pub const LIST_ZIPLIST: u8 = 10;
pub const SET_INTSET: u8 = 11;
pub const ZSET_ZIPLIST: u8 = 12;
pub const HASH_ZIPLIST: u8 = 13;
pub const QUICKLIST_1: u8 = 14;
pub const STREAM_1: u8 = 15;
pub const HASH_LISTPACK: u8 = 16;
pub const ZSET_LISTPACK: u8 = 17;
pub const QUICKLIST_2: u8 = 18;
pub const STREAM_2: u8 = 19;
pub const SET_LISTPACK: u8 = 20;
pub const STREAM_3: u8 = 21;
/// Valkey 9 and the release candidates of Redis 7.4 use this number for different layouts.
pub const HASH_ABSOLUTE_TTL: u8 = 22;
pub const HASH_LISTPACK_TTL_1: u8 = 23;
pub const HASH_RELATIVE_TTL: u8 = 24;
pub const HASH_LISTPACK_TTL_2: u8 = 25;
pub const STREAM_4: u8 = 26;
pub const STREAM_5: u8 = 27;
pub const ARRAY: u8 = 28;

pub const SLOT_INFO: u8 = 244;
pub const FUNCTION: u8 = 245;
pub const MODULE_AUX: u8 = 247;
pub const IDLE: u8 = 248;
pub const FREQUENCY: u8 = 249;
pub const AUX: u8 = 250;
pub const RESIZE: u8 = 251;
pub const EXPIRY_MS: u8 = 252;
pub const EXPIRY_SECONDS: u8 = 253;
pub const SELECT: u8 = 254;
pub const END: u8 = 255;

pub const ENTRY_DELETED: i64 = 1;
pub const ENTRY_SAME_FIELDS: i64 = 2;

/// The RDB version of Redis 8.8.
pub const REDIS_VERSION_MAX: u16 = 14;
/// The first with arrays.
pub const ARRAYS_VERSION: u16 = 14;
/// The first that has [`STREAM_5`].
pub const STREAM_5_VERSION: u16 = 14;
pub const VALKEY_VERSION: u16 = 80;
